// Metrics for requests that this host forwards, for a program or as a gateway. There is one family
// per endpoint, and one for requests that reached no endpoint.
import { Breakdown } from "#agent/observe/metrics/breakdown.ts";
import { CallerFamilies } from "#agent/observe/metrics/caller-families.ts";
import {
  type Party,
  RequestFamily,
  type Traffic,
  UNKNOWN_PARTY,
} from "#agent/observe/metrics/request-metrics.ts";
import type { Exchange } from "#agent/proxy/http/exchange.ts";
import type { Target } from "#agent/proxy/upstream/http-upstream.ts";
import { endpointParty } from "./destination.ts";
import type { ProxyContext } from "./proxy-context.ts";

const PASSTHROUGH_SERVICE = { host: "unknown", name: "PassthroughCluster", namespace: "unknown" };

export class OutboundFamilies {
  readonly #proxy: ProxyContext;
  readonly #source: Party;
  #withoutTarget: RequestFamily | undefined;

  constructor(proxy: ProxyContext, source: Party) {
    this.#proxy = proxy;
    this.#source = source;
  }

  /** `requested` is the service that the client addressed, if that is known without a route. */
  of({ target, plan }: Exchange, requested: Traffic["service"] | undefined): RequestFamily {
    if (target === undefined) {
      this.#withoutTarget ??= this.#make(undefined, requested);
      return this.#withoutTarget;
    }
    target.requestFamilies ??= new CallerFamilies();
    const families = target.requestFamilies;
    return (
      families.get(this.#source) ?? families.add(this.#make(target, plan?.cluster?.view.service))
    );
  }

  #make(target: Target | undefined, service: Traffic["service"] | undefined): RequestFamily {
    const { metrics } = this.#proxy.deps;
    const traffic: Traffic = {
      reporter: "source",
      source: this.#source,
      destination: target === undefined ? UNKNOWN_PARTY : endpointParty(target),
      service: service ?? PASSTHROUGH_SERVICE,
      security: target === undefined ? "unknown" : target.endpoint.mesh ? "mutual_tls" : "none",
    };
    const breakdown = service && new Breakdown(metrics, service.host, target?.endpoint.id);
    return new RequestFamily(metrics, traffic, breakdown);
  }
}
