// Connections of others towards a local workload: who is calling, whether they may, and the app behind it.
import { concat } from "../../base/bytes.ts";
import type { Stream } from "../../base/net/net.ts";
import { RequestFamily } from "../../observe/metrics/request-metrics.ts";
import { fieldBytes } from "../../policy/jwt/token-output.ts";
import type { Caller, RequestView } from "../../policy/request-view.ts";
import type { Tracing } from "../../policy/telemetry.ts";
import type { RequestHead } from "../../protocol/http1/head.ts";
import { detectProtocol } from "../connection/detection.ts";
import type { FirstWord } from "../connection/server-first.ts";
import { appCluster } from "../context/app-cluster.ts";
import {
  type Arrival,
  arrivalKey,
  callerOf,
  deniedAt,
  type Inbound,
  type InboundFacts,
  inboundFor,
  inboundNow,
  inboundPeers,
  inboundTraffic,
  trafficKey,
} from "../context/arrival.ts";
import { callerFields, clientOf, fitted } from "../context/identity-headers.ts";
import type { MeshView } from "../context/mesh-view.ts";
import type { Plane, RefusalReason } from "../context/proxy-context.ts";
import { Admission } from "../filters/admission.ts";
import { admit, mayStay } from "../filters/chain.ts";
import { allowedIn } from "../filters/ext-authz/client.ts";
import { amend } from "../filters/ext-authz/mutations.ts";
import type { HttpRole } from "../http/handler.ts";
import { HttpConnection } from "../http/http-connection.ts";
import type { Held } from "../http/paused-request.ts";
import type { Peers } from "../http/request/access-record.ts";
import { withDecision } from "../http/request/denial.ts";
import {
  answerOf,
  type ForwardPlan,
  type LocalAnswer,
  plainPlan,
} from "../http/request/traffic-plan.ts";
import { FAILURES } from "../upstream/failure.ts";
import { ALPN_HTTP } from "../upstream/mesh-alpn.ts";
import { carryInboundTcp, carryInboundTls } from "./tcp.ts";
import { endInboundTls } from "./tls.ts";

export function serveInbound(
  plane: Plane,
  inbound: Inbound,
  arrival: Arrival,
  stream: Stream,
): void {
  const { endsTls } = inbound.at.port;
  if (endsTls !== undefined && !(arrival.is === "plain" && arrival.tls !== undefined)) {
    endInboundTls(plane, inbound, arrival, endsTls, stream, (proven, within) => {
      const now = plane.view && inboundNow(plane.view, inbound, proven); // a swap may have come meanwhile
      if (now !== undefined) serveInbound(plane, now, proven, within);
      else plane.refuse(within, "not_declared", deniedAt(inbound));
    });
    return;
  }
  const caller = callerOf(arrival, stream);
  const serve = (now: Inbound, spoken: Spoken, spoke?: FirstWord): void => {
    if (now.at.port.isTls === true) carryInboundTls(plane, now, arrival, caller, stream);
    else if (spoken === "http") serveInboundHttp(plane, now, arrival, caller, stream);
    else carryInboundTcp(plane, now, arrival, caller, stream, { spoke });
  };
  const { appAddress, appPort } = inbound.at.port;
  const spoken = spokenAt(inbound, arrival);
  if (spoken !== undefined) serve(inbound, spoken);
  else
    detectProtocol(stream, plane.context, `at ${appAddress} ${appPort}`, (found, spoke) => {
      const now = plane.view && inboundNow(plane.view, inbound, arrival); // the snapshot may have changed meanwhile
      if (now !== undefined) serve(now, spokenAt(now, arrival) ?? found, spoke);
      else plane.refuse(stream, "not_declared", deniedAt(inbound));
    });
}

type Spoken = "http" | "opaque";

/** How a connection is read; undefined: its first bytes decide. Whatever the caller calls it, nothing reaches an app declared HTTP without
 *  being read as HTTP: the app believes what we say of its callers, and its policies and limits are about requests. */
function spokenAt({ at: { port } }: Inbound, arrival: Arrival): Spoken | undefined {
  if (port.protocol !== "auto") return port.protocol === "http" ? "http" : "opaque";
  if (arrival.is !== "mesh") return undefined;
  return arrival.alpn === ALPN_HTTP ? "http" : "opaque"; // the caller's agent has looked
}

export function serveInboundHttp(
  plane: Plane,
  inbound: Inbound,
  arrival: Arrival,
  caller: Caller,
  stream: Stream,
): void {
  const key = `${arrivalKey(arrival)} ${caller.identity} ${caller.address} ${inbound.isReadBefore}`;
  const role = inbound.view.role(key, () => new InboundRole(plane, inbound, arrival, caller));
  new HttpConnection(stream, role, plane.context);
}

/** `forwarded`: for a request that comes with an x-forwarded-for. */
const fieldsOf = (inbound: Inbound, caller: Caller) => ({
  own: fieldBytes(callerFields(inbound, caller, false)),
  forwarded: fieldBytes(callerFields(inbound, caller, true)),
});

class InboundRole implements HttpRole {
  readonly #plane: Plane;
  readonly #arrival: Arrival;
  readonly #caller: Caller;
  #inbound: Inbound;
  #seen: MeshView;
  /** Undefined: its port was declared when the connection began, and is no more. */
  #admission: Admission | undefined;
  #fields: { readonly own: Uint8Array; readonly forwarded: Uint8Array };
  #plan: ForwardPlan;
  #family: RequestFamily | undefined;

  constructor(plane: Plane, inbound: Inbound, arrival: Arrival, caller: Caller) {
    this.#plane = plane;
    this.#inbound = inbound;
    this.#seen = inbound.view;
    this.#arrival = arrival;
    this.#caller = caller;
    this.#admission = new Admission(plane, inbound, caller);
    this.#plan = this.#planAnew();
    this.#fields = fieldsOf(inbound, caller);
  }

  decide(head: RequestHead, held: Held | undefined): ForwardPlan | LocalAnswer | Held {
    this.renew();
    if (this.#admission === undefined) return this.#gone(this.#plane.headView);
    if (this.#caller.identity === undefined)
      this.#plane.context.traceGate?.limit(this.tracing, this.#inbound.workload.identity, head);
    const stopped = admit(this.#admission, this.#plane.headView, held);
    if (stopped !== undefined) return stopped;
    this.#admission.release(head);
    if (this.#inbound.at.port.endsTls !== undefined) {
      head.scheme = "https";
      head.drop("x-forwarded-proto"); // fieldsFor() says it anew
    }
    const { share } = this.#admission;
    if (this.#plan.cluster?.isStale === true) this.#plan = this.#planAnew();
    const plan = this.#plan.share === share ? this.#plan : { ...this.#plan, share };
    return held === undefined ? plan : amend(plan, allowedIn(held), head);
  }

  get client(): string | undefined {
    return this.#admission?.client;
  }

  #planAnew(): ForwardPlan {
    const cluster = appCluster(this.#plane, this.#inbound, this.#arrival, this.#caller);
    return plainPlan("default", cluster, { share: this.#admission?.share });
  }

  fieldsFor(head: RequestHead, { request: { drops, tail } }: ForwardPlan): Uint8Array {
    const { own, forwarded } = this.#fields;
    const isForwarded = own.length > 0 && head.find("x-forwarded-for") >= 0;
    const { added } = this.#plane.headView;
    const client = clientOf(this.#inbound, this.#caller, head);
    if (drops.length > 0 || client !== undefined) {
      const others = own.length + (added?.bytes.length ?? 0) + tail.length;
      // An authority changed the request as it would have gone on, or a gateway sent it.
      const fields = [
        ...callerFields(this.#inbound, this.#caller, isForwarded, client && fitted(client, others)),
        ...(added?.fields ?? []),
      ];
      return fieldBytes(fields.filter(([name]) => !drops.includes(name)));
    }
    const fields = isForwarded ? forwarded : own;
    return added === undefined ? fields : concat([fields, added.bytes]);
  }

  get tracing(): Tracing | undefined {
    return this.#admission && this.#inbound.workload.telemetry?.tracing?.server;
  }

  get takesGrpcWeb(): boolean {
    return this.#inbound.at.port.takesGrpcWeb === true;
  }

  mayStay(request: RequestView): boolean {
    this.renew();
    return this.#admission !== undefined && mayStay(this.#admission, request);
  }

  tunnelFacts(): { readonly inbound: InboundFacts } {
    return { inbound: { arrival: this.#arrival, identity: this.#inbound.workload.identity } };
  }

  #gone(request: RequestView): LocalAnswer {
    const isDeclared = inboundFor(this.#seen, this.#arrival) !== undefined;
    const decision = this.#plane.deps.decisions.note({
      cause: "connection",
      by: (isDeclared ? "tls_changed" : "not_declared") satisfies RefusalReason,
      ...deniedAt(this.#inbound),
      workload: undefined,
      caller: this.#caller,
      request,
    });
    return withDecision(answerOf(FAILURES.no_route), decision);
  }

  /** By the snapshot that stands now. */
  renew(): void {
    const { view } = this.#plane;
    if (view === undefined || view === this.#seen) return;
    this.#seen = view;
    const inbound = inboundNow(view, this.#inbound, this.#arrival);
    this.#admission = inbound && new Admission(this.#plane, inbound, this.#caller);
    if (inbound === undefined) return;
    this.#inbound = inbound;
    this.#fields = fieldsOf(inbound, this.#caller);
    this.#plan = this.#planAnew();
    this.#family = undefined;
  }

  familyOf(): RequestFamily {
    this.#family ??= this.#findFamily();
    return this.#family;
  }

  #findFamily(): RequestFamily {
    const inbound = this.#inbound;
    const caller = this.#caller;
    return inbound.view.requestFamily(
      trafficKey(inbound, caller),
      () => new RequestFamily(this.#plane.deps.metrics, inboundTraffic(inbound, caller)),
    );
  }

  peersOf(downstream: Stream): Peers {
    return inboundPeers(this.#inbound, this.#arrival, this.#caller, downstream);
  }
}
