// The predicted effect of a change: the config server replays the agents' recorded calls against
// the configuration before and after it (ADR 129).

export interface Prediction {
  /** Effects that break calls come first, then the busiest. Unaffected edges are absent. */
  readonly effects: readonly PredictedEffect[];
  /** Number of further effects, which did not fit. */
  readonly omitted: number;
  /** Distinct calls that were replayed. */
  readonly replayed: number;
  /** The shortest period that a host's record covers. Absent: no record was read. */
  readonly overMs?: number | undefined;
  /** One sentence for each gap, such as a host that did not respond, or a full record. */
  readonly gaps: readonly string[];
  /** A host that may be connected sent no record, no host sent one, or the time limit ended the replay. */
  readonly hasFailed?: boolean | undefined;
  /** The changed fields that replay does not evaluate. They may break calls without any effect above. */
  readonly unchecked: readonly UncheckedFields[];
}

export interface UncheckedFields {
  /** Such as `Workload default/db`. */
  readonly resource: string;
  /** Paths without list indices, such as `spec.http.timeout`. */
  readonly fields: readonly string[];
}

/**
 * - `refused`: an AuthorizationPolicy or a PeerAuthentication starts to deny the calls.
 * - `unroutable`: the calls lose their port or route, or go to a destination without endpoints.
 * - `moved`: the calls go to another service or subset, or the route itself responds.
 * - `admitted`: calls that are denied or have no route now will pass.
 * - `unknown`: the result depends on an attribute that is not recorded, or that the operator may not see.
 */
export type EffectKind = "refused" | "unroutable" | "moved" | "admitted" | "unknown";

/** One kind of effect on one edge, summed over all hosts. */
export interface PredictedEffect {
  readonly kind: EffectKind;
  /** The deciding agent: the client's for routes, and the destination's for policies. */
  readonly reporter: "source" | "destination";
  /** SPIFFE ID, as in EdgeSample.source.identity. UNKNOWN for plaintext. */
  readonly caller: string;
  /** Canonical host, as in EdgeSample.service. UNKNOWN at a gateway, or a port without a service. */
  readonly service: string;
  /** `NAMESPACE/NAME` of the called workload or gateway. Absent for a client's routes. */
  readonly workload?: string | undefined;
  /** `workload` is a gateway, so an UNKNOWN caller is an external client, with or without TLS. */
  readonly isGateway?: true | undefined;
  /** The workload's port if `workload` is set, and otherwise the service's. */
  readonly port: number;
  /** The affected part of this reporter's recorded calls on the edge, from 0 to 1. */
  readonly share: number;
  /** Affected requests, connections or UDP flows: their recent rate, and their recorded total. */
  readonly perSecond: number;
  readonly count: number;
  /** Time since the last affected call. */
  readonly idleMs: number;
  /** The new destination. `subset` is absent for the whole service. */
  readonly to?: { readonly service: string; readonly subset?: string | undefined } | undefined;
  /** The HTTP status of a direct response or an injected fault that fails the calls. */
  readonly status?: number | undefined;
  /** Such as `not allowed by default/hello`. May be empty. */
  readonly reason: string;
  /** The busiest affected requests, such as `GET /orders/{id}`. Without the tap role: only methods. */
  readonly requests: readonly string[];
}

export const isBreaking = ({ kind }: Pick<PredictedEffect, "kind">): boolean =>
  kind === "refused" || kind === "unroutable";

/** True if recorded calls that pass now will certainly fail. */
export const breaksLiveCalls = (prediction: Prediction | undefined): boolean =>
  prediction?.effects.some(isBreaking) === true;
