// Describes the faults that agents report (docs/reference/status.md#reasons). Pure. A newer agent's
// unknown reason appears by its name.

import { partnerOfHost } from "#agent/api/security/federation.ts";
import { PEER_FAULT } from "#agent/contracts/health/call-fault.ts";
import { isDenied, type Outcome } from "#agent/contracts/health/call-outcome.ts";
import { NO_ALLOW_POLICY } from "#agent/policy/authz/authorize.ts";
import { isKeptOutBy, KEPT_OUT } from "#agent/policy/authz/kept-out.ts";
import type { ReportedFault } from "./edge-record.ts";

export interface FaultText {
  readonly reason: string;
  /** A clause that follows "because". */
  readonly text: string;
  /** Undefined: `meshctl explain` shows the decision. */
  readonly hint: string | undefined;
  /** True if a slow or failing app can cause it too. */
  readonly mayBeApp: boolean;
}

/** `%s` is the subject, `%h` the reporting host, and `%n` the destination's name. */
type Texts = readonly [text: string, hint?: string];

const CHECK_APP = "check the log and the load of %n";
const CHECK_PROVIDER = "check that service, and the agent's log on %h";

/** The mesh decides these by itself. */
const OF_MESH: Readonly<Record<string, Texts>> = {
  authorization: ["the authorization policies do not allow them (%s)"],
  peer_authentication: ["they are plaintext, and the port requires mTLS (%s)"],
  registry_only: [
    "the outbound policy is REGISTRY_ONLY, and no ServiceEntry covers the destination (%s)",
    "declare the destination in a ServiceEntry that this client sees",
  ],
  no_identity: ["host %h cannot give the client its identity", "run `meshctl check` on %h"],
  route_not_found: ["no route matches them", "check the routes in `meshctl get virtualservices`"],
  cluster_not_found: [
    "their route names a service, port or subset that does not exist (%s)",
    "correct the route, or declare its destination",
  ],
  no_healthy_upstream: [
    "no endpoint is ready (%s)",
    "run `meshctl get endpoints %n`, and `meshctl config endpoints` on %h for its subsets, DNS lookups and ejections",
  ],
  direct_response: ["their route responds with an error", "check `directResponse` in the routes"],
  fault_filter_abort: ["their route injects a fault", "remove `fault` from the VirtualService"],
  rate_limit: ["they exceed a rate limit (%s)", "raise that limit, or slow the client"],
  rls_limited: ["the rate limit service rejects them (%s)", "raise the limit in that service"],
  rls_failed: ["the rate limit service does not respond (%s)", CHECK_PROVIDER],
  quota_unavailable: [
    "no config server grants tokens for a rate limit (%s)",
    "run `meshctl check` on %h",
  ],
  authentication: ["their JWT is not valid", "check the client's token and the issuer's keys"],
  ext_authz_denied: ["the external authorizer denies them", "check that authorizer's log"],
  ext_authz_failed: ["the external authorizer does not respond (%s)", CHECK_PROVIDER],
  body_too_large: ["their body exceeds a BodyLimit (%s)", "raise that limit"],
  plugin_failed: ["a plug-in or external processor has failed (%s)", "read the agent's log on %h"],
  plugin_response: ["a plug-in or external processor rejects them (%s)", "check that plug-in"],
  declared_http: ["the port is declared as HTTP, and they are not", "correct its `protocol`"],
  not_tls: ["the port is declared as TLS, and they are not", "correct its `protocol`"],
  tunnel_denied: ["the destination's proxy denies them", "check the cluster's policies"],
};

const MAY_BE_APP: Readonly<Record<string, Texts>> = {
  response_timeout: ["the route's timeout expires (%s)", `raise it, or ${CHECK_APP}`],
  upstream_per_try_timeout: [
    "the route's `perTryTimeout` expires (%s)",
    `raise it, or ${CHECK_APP}`,
  ],
  stream_idle_timeout: ["the stream's idle timeout expires (%s)", `raise it, or ${CHECK_APP}`],
  overflow: [
    "a connection pool is at its limit (%s)",
    `raise \`connectionPool\` in the DestinationRule or Sidecar, or ${CHECK_APP}`,
  ],
  concurrency: ["they exceed a ConcurrencyLimit (%s)", `raise it, or ${CHECK_APP}`],
  connection_termination: ["the endpoint closes the connection before it responds (%s)", CHECK_APP],
  upstream_reset_after_response_started: ["the endpoint breaks off its response (%s)", CHECK_APP],
  protocol_error: ["the endpoint's response is not valid HTTP (%s)", "check the port's `protocol`"],
  [PEER_FAULT.reason]: ["the destination's agent rejects them", "run `meshctl tap %n --failed`"],
};

const CERTIFICATE_ERROR = /^(?:expired|revoked|untrusted_\w+|wrong_\w+|no_certificate)$/;

function textsOf(fault: ReportedFault): Texts | undefined {
  const { reason, subject = "", error: code = "no reply", isToAgent, isToApp } = fault;
  const error = CERTIFICATE_ERROR.test(code) ? `certificate rejected: ${code}` : code;
  if (reason === "authorization" && isKeptOutBy(subject)) return [KEPT_OUT[subject]];
  if (reason === "authorization" && subject === NO_ALLOW_POLICY)
    return ["no ALLOW policy names them"];
  if (reason === "no_listener")
    return [
      `no endpoint ${code === "refused" ? "accepts connections" : "can be reached"} on port %s (${error})`,
      "run `meshctl get endpoints %n`",
    ];
  if (reason !== "connect_failure")
    return Object.hasOwn(OF_MESH, reason) ? OF_MESH[reason] : undefined;
  if (isToAgent)
    return [
      `host %h cannot connect to the agent of the endpoint %s (${error})`,
      "run `meshctl check` on both hosts, and check that TCP 15008 is open between them",
    ];
  return isToApp
    ? [
        `the app on host %h does not accept connections at %s (${error})`,
        "start the app, or correct the port in its Workload",
      ]
    : [
        `host %h cannot connect to %s (${error})`,
        "check that endpoint, the firewalls before it, and the `tls` of its DestinationRule",
      ];
}

const toPartner = ({ error = "no reply" }: ReportedFault): Texts => [
  `host %h cannot connect to the partner's endpoint %s (${error})`,
  "run `meshctl check` on %h, and `meshctl cluster partner list` in both meshes",
];

/** `destination` is the name that `meshctl` accepts. */
export function describeFault(fault: ReportedFault, destination: string): FaultText {
  const { reason, subject, host } = fault;
  const mayBeApp = Object.hasOwn(MAY_BE_APP, reason);
  const ofPartner = partnerOfHost(destination) && reason === "connect_failure";
  const [text, hint] = (ofPartner ? toPartner(fault) : textsOf(fault)) ??
    (mayBeApp ? MAY_BE_APP[reason] : undefined) ?? [
      `the agent on %h reports ${reason} (%s)`,
      "run `meshctl tap %n --failed`",
    ];
  const values: Record<string, string> = { "%s": subject ?? "?", "%h": host, "%n": destination };
  const fill = (template: string): string =>
    (subject === undefined ? template.replace(" (%s)", "") : template).replace(
      /%[shn]/g,
      (name) => values[name] ?? name,
    );
  return { reason, text: fill(text), hint: hint && fill(hint), mayBeApp };
}

export type OutcomeGroup = "failed" | "denied" | "rejected";

export const isInGroup = (outcome: Outcome, group: OutcomeGroup): boolean =>
  group === "denied" ? isDenied(outcome) : outcome === group;

export const countFaults = (faults: readonly ReportedFault[]): number =>
  faults.reduce((sum, { count }) => sum + count, 0);

/**
 * The most frequent fault of the most frequent reason, if faults explain a third of the `bad` calls.
 * The two ends of an edge report at different times, so their counts never agree.
 */
export function mainFault(
  faults: readonly ReportedFault[],
  group: OutcomeGroup,
  bad: number,
): ReportedFault | undefined {
  const all = faults.filter(({ outcome }) => isInGroup(outcome, group));
  const known = all.filter(({ reason }) => reason !== PEER_FAULT.reason);
  const byReason = [
    ...Map.groupBy(known.length > 0 ? known : all, ({ reason }) => reason).values(),
  ];
  const [most] = byReason.sort((a, b) => countFaults(b) - countFaults(a));
  if (most === undefined || countFaults(all) < bad / 3) return undefined;
  return most.sort((a, b) => Number(!a.subject) - Number(!b.subject) || b.count - a.count)[0];
}
