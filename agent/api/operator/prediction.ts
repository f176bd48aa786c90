// The predicted effect of a change: the config server replays the agents' recorded calls against
// the configuration before and after it (ADR 129).

import type { NewProbe } from "#agent/api/staging/stage-report.ts";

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
  /** The new settings of recorded calls. Those that need a confirmation come first. */
  readonly changed: readonly ChangedSettings[];
  /** The mesh's own. Absent: the server is from a release without partners. */
  readonly trustDomain?: string | undefined;
}

/**
 * The evidence that a new setting needs:
 * - `none`: the same apps receive the calls in the same form, so the absence of harm is enough.
 * - `calls`: successful requests, new connections or new UDP flows that have the settings.
 * - `handshakes`: successful TLS handshakes at a gateway's port.
 * - `probe`: a successful run of the new readiness probe.
 * - `confirmation`: a wrong value can look like a success, so only an operator can decide.
 */
export type Evidence = "none" | "calls" | "handshakes" | "probe" | "confirmation";

/** Compiled settings that get the same new values for some recorded calls. */
export interface ChangedSettings {
  /** Such as `timeout of route default/web:api`. */
  readonly title: string;
  readonly evidence: Evidence;
  /** Why it needs a confirmation. */
  readonly reason?: string | undefined;
  /** The busiest edges with such calls. */
  readonly edges: readonly ChangedEdge[];
  /** Time since the last such call began. */
  readonly idleMs: number;
  /** The sustained rate of a rate limit. */
  readonly limit?: { readonly perSecond: number; readonly isMeshWide: boolean } | undefined;
  /** Present if a timeout or a limit falls. It has the new values that measurements can check. */
  readonly bounds?:
    | {
        readonly timeoutMs?: number | undefined;
        readonly connectTimeoutMs?: number | undefined;
        /** Of each client host's TCP connections. */
        readonly connectionsMax?: number | undefined;
      }
    | undefined;
  /** Set if only `bounds` of a TCP pool change. A test connection from these hosts is then evidence too. */
  readonly poolHosts?: readonly string[] | undefined;
  /** `hosts` must run it. */
  readonly probe?: (NewProbe & { readonly hosts: readonly string[] }) | undefined;
}

/** The fields are as in a StageEdge. An absent one matches every value. */
export interface ChangedEdge {
  readonly reporter: "source" | "destination";
  readonly workload?: string | undefined;
  readonly caller?: string | undefined;
  readonly service?: string | undefined;
  /** The part of the edge's recorded calls that gets the settings, from 0 to 1. */
  readonly share: number;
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

/** The values of `--confirm` that concern traffic. The server requires their confirmation too. */
export const TRAFFIC_RISKS = ["broken-calls", "unpredicted", "unverified"] as const;
export type TrafficRisk = (typeof TRAFFIC_RISKS)[number];

interface Plan {
  readonly results: readonly { readonly change: string }[];
  readonly prediction?: Prediction | undefined;
  readonly unverifiable?: readonly string[] | undefined;
}

export const lacksPrediction = ({ results, prediction }: Plan): boolean =>
  prediction === undefined && results.some(({ change }) => change !== "unchanged");

/** The risks in the response to a dry run. */
export function trafficRisks(plan: Plan): TrafficRisk[] {
  const { prediction, unverifiable = [] } = plan;
  const applies: Record<TrafficRisk, boolean> = {
    "broken-calls": prediction?.effects.some(isBreaking) === true,
    unpredicted: lacksPrediction(plan) || prediction?.hasFailed === true,
    unverified: unverifiable.length > 0,
  };
  return TRAFFIC_RISKS.filter((risk) => applies[risk]);
}
