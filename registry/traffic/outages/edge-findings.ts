// Describes what is wrong on one edge. incidents.ts joins these findings. Pure.
//
// A message counts calls, and names the calls that it counts among. A share would contradict the
// graph, whose window is longer.

import { latencyText } from "#agent/api/operator/latency-text.ts";
import type { MeshProblem } from "#agent/api/operator/mesh-problem.ts";
import { formatList } from "#agent/base/format/list-format.ts";
import { countBad, describeMostFrequent } from "#registry/traffic/edge-figures.ts";
import { type Edge, explainNameOf, isOutside } from "#registry/traffic/edge-graph.ts";
import { FIELD, MINUTE_MS, type ReportedFault, SLOT_MS } from "#registry/traffic/edge-record.ts";
import { countFaults, describeFault, mainFault } from "#registry/traffic/fault-texts.ts";
import type { Outage } from "./outage-rules.ts";
import type { PathFailures } from "./path-failures.ts";
import type { Refusal } from "./refusals.ts";
import type { LongWaits, Slowdown } from "./slowdown.ts";

/** The operator may intend that traffic ends or is denied, so the error then becomes a warning. */
export const INTENDED_AFTER_MS = 15 * MINUTE_MS;
const ERROR_SLOTS = INTENDED_AFTER_MS / SLOT_MS;
export const MAY_BE_INTENDED: readonly Finding["cause"][] = [
  "denied",
  "rejected",
  "churning",
  "stopped",
];

export interface Finding
  extends Pick<MeshProblem, "code" | "reason" | "message" | "hint" | "change"> {
  readonly edge: Edge;
  readonly cause: Outage["cause"] | "slow" | "waiting";
  /** See CallFault. */
  readonly subject?: string | undefined;
  /** Undefined: it is no problem by itself, but may explain that of a caller. */
  readonly severity: MeshProblem["severity"] | undefined;
  /** Its duration so far. 0: it has just ended. */
  readonly slots: number;
  /** The mesh has failed the calls, or they did not reach the app, so its dependencies explain nothing. */
  readonly isUnreachable?: boolean;
  /** The bad calls in a slot. For `slow`, their added milliseconds. For `waiting`, the clients. */
  readonly size: number;
}

const checkApp = ({ destination }: Edge): string =>
  `check the app of ${destination.name} and the network to it${isOutside(destination) ? "" : ", and run `meshctl check` on its hosts"}`;

const countText = (count: number): string => Math.max(1, Math.round(count)).toLocaleString("en-US");
const partText = (part: number, all: number, calls: string): string =>
  `${countText(part)} of the last ${countText(all)} ${calls}`;

/** Names the failing endpoints if others have no failures. */
function onHosts({ endpointHosts }: Edge): string {
  const failing = [...endpointHosts].flatMap(([host, hasFailed]) => (hasFailed ? host : []));
  const isPart = failing.length > 0 && failing.length < endpointHosts.size;
  return isPart ? `; the latest failures are only on ${formatList(failing.sort(), 3)}` : "";
}

const responseGroup = (cause: Outage["cause"]) =>
  cause === "denied" || cause === "rejected" ? cause : "failed";

export function describeOutage(edge: Edge, outage: Outage, isOfConnections: boolean): Finding {
  const { source, destination, protocol, responses } = edge;
  const { cause, slots, change } = outage;
  const connections = protocol === "udp" ? "flows" : "new connections";
  const calls = isOfConnections || protocol !== "http" ? connections : "requests";
  const part = partText(outage.bad, outage.calls, calls);
  const most = protocol === "http" ? describeMostFrequent(responses, responseGroup(cause)) : "";
  const texts: Record<Outage["cause"], [message: string, hint: string]> = {
    failing: [`${part} failed${most}${onHosts(edge)}`, checkApp(edge)],
    unanswered: [
      protocol === "http" ? `${part} got no reply${onHosts(edge)}` : "the clients get no reply",
      checkApp(edge),
    ],
    denied: [`${part} were denied${most}, although they succeeded before`, explain(edge)],
    rejected:
      (edge.sum[FIELD.failedHandshakes] ?? 0) > (edge.sum[FIELD.rejected] ?? 0)
        ? [
            `${part} failed in the TLS handshake, although they succeeded before`,
            "check the host names and certificates in `meshctl status --gateways`",
          ]
        : [
            `${part} were rejected${most}, although they succeeded before`,
            `check the routes and the app of ${destination.name}`,
          ],
    churning: [
      "pooled clients now reconnect after almost every reply, so the server may reject them",
      "check the server's log, its connection limit and the clients' credentials",
    ],
    stopped: [
      `steady ${isOfConnections ? `${calls} have` : "traffic has"} stopped`,
      `check that ${source.name} runs, and that it can resolve and reach ${destination.name}`,
    ],
  };
  const [message, hint] = texts[cause];
  const group = responseGroup(cause);
  const verb = { failing: "failed", denied: "were denied", rejected: "were rejected" }[
    cause as string
  ];
  const fault = verb ? mainFault(edge.faults, group, countBad(edge.sum, group)) : undefined;
  return {
    ...{ edge, cause, slots, change, message, hint },
    severity: MAY_BE_INTENDED.includes(cause) && slots > ERROR_SLOTS ? "warning" : "error",
    code: `traffic_${cause === "churning" ? "rejected" : cause}`,
    isUnreachable: cause === "failing" && isOfConnections,
    size: outage.bad / slots,
    ...(fault && byFault(edge, `${part} ${verb}`, fault)),
  };
}

const explain = ({ source, destination, protocol }: Edge): string =>
  `run \`meshctl explain --from ${explainNameOf(source)} --to ${explainNameOf(destination)}\`${protocol === "http" ? " with the request's --method and --path" : ""}`;

/** The parts of a finding that an agent's own reason determines. */
function byFault(edge: Edge, effect: string, fault: ReportedFault) {
  const { reason, text, hint, mayBeApp } = describeFault(fault, explainNameOf(edge.destination));
  const isOfHost = edge.source.kind === "host" && reason === "authorization";
  const caller = isOfHost
    ? "; the client has its host's identity, as no Workload selects its process"
    : "";
  return {
    reason,
    subject: fault.subject,
    message: `${effect}, because ${text}${caller}`,
    hint: isOfHost
      ? `check that the client runs as the user or in the unit that its Workload names, or ${explain(edge)}`
      : (hint ?? explain(edge)),
    isUnreachable: !mayBeApp,
  };
}

export function describeRefusal(edge: Edge, refusal: Refusal): Finding | undefined {
  const { faults, calls, slots, severity } = refusal;
  const fault = mainFault(
    faults.map((one) => ({ ...one, outcome: "denied" })),
    "denied",
    0,
  );
  const unit = { http: "requests", tcp: "new connections", udp: "flows" }[edge.protocol];
  const refused = countFaults(faults);
  return (
    fault && {
      ...{ edge, slots, severity, size: refused / slots },
      ...byFault(edge, `${partText(refused, calls, unit)} were denied`, fault),
      cause: "denied",
      code: "traffic_denied",
    }
  );
}

/** `failing` is the edge's finding if the path has enough of its requests to cause one. */
export function describePath(edge: Edge, path: PathFailures, failing?: Finding): Finding {
  const { slots, failures, requests } = path;
  return {
    edge,
    cause: "failing",
    severity: failing?.severity ?? "warning",
    code: "traffic_path_failing",
    message: `a path always fails while others succeed: ${partText(failures, requests, "requests")}${describeMostFrequent(edge.responses, "failed")}`,
    hint: `see the failed requests with \`meshctl tap ${explainNameOf(edge.destination)} --failed\`, which needs a tap role`,
    slots,
    size: failures / slots,
  };
}

export function describeSlowdown(edge: Edge, slowdown: Slowdown): Finding | undefined {
  const { figures, slots, isProven } = slowdown;
  if (figures === undefined) return undefined;
  const { p95Ms, usualP95Ms, perSlot } = figures;
  return {
    edge,
    cause: "slow",
    severity: isProven ? "warning" : undefined,
    code: "traffic_slow",
    message: `responses are slow: their p95 is now ${latencyText(p95Ms)}, usually ${latencyText(usualP95Ms)}`,
    hint: `check the load of ${edge.destination.name}, and compare its endpoints with \`meshctl stat ${explainNameOf(edge.destination)}\``,
    slots,
    size: (p95Ms - usualP95Ms) * perSlot,
  };
}

export function describeWaits(edge: Edge, { slots, clients }: LongWaits): Finding | undefined {
  if (slots === 0) return undefined;
  const calls = edge.protocol === "http" ? "request" : "connection";
  const waiting =
    Math.round(clients) > 1 ? `${countText(clients)} ${calls}s wait` : `a ${calls} waits`;
  return {
    edge,
    cause: "waiting",
    severity: undefined,
    code: "traffic_unanswered",
    message: `${waiting} for over 1 s for a response`,
    hint: `check ${edge.destination.name} for a lock, a long query or overload`,
    slots,
    size: clients,
  };
}
