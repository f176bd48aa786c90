// Metrics for requests that this host forwards, for a program or as a gateway. There is one family
// per endpoint, and one per service for requests that reached no endpoint.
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
  /** By the service's host. */
  #withoutTarget: Map<string | undefined, RequestFamily> | undefined;

  constructor(proxy: ProxyContext, source: Party) {
    this.#proxy = proxy;
    this.#source = source;
  }

  /** `requested` is the service that the client addressed, if that is known without a route. */
  of({ target, plan }: Exchange, requested: Traffic["service"] | undefined): RequestFamily {
    if (target === undefined) {
      const service = requested ?? plan?.cluster?.view.service;
      this.#withoutTarget ??= new Map();
      const family = this.#withoutTarget.get(service?.host) ?? this.#make(undefined, service);
      this.#withoutTarget.set(service?.host, family);
      return family;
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
