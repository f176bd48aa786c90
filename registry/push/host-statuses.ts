// Builds each host's status from this server's sessions, and defines the part of it that servers
// exchange (ADR 94).

import * as z from "zod";
import { NACK_REASON_CHARS_MAX, NACK_REASONS_MAX } from "#agent/api/messages/agent-messages.ts";
import { taskProblemsReport } from "#agent/api/messages/host-report.ts";
import type { HostStatus, SeenAt } from "#agent/api/operator/operator-api.ts";
import { type MemberReport, wrongClockOf } from "#agent/api/session/gossip.ts";
import { STORAGE_PROBLEM_CHARS_MAX } from "#agent/api/session/session.ts";
import type { MeshState } from "#registry/store/store.ts";
import type { Hub } from "./hub.ts";

export interface HostStatusDeps {
  readonly hub: Hub;
  /** The gossip pool as this server sees it. */
  members(): readonly MemberReport[];
  /** The last seen address of a host whose address is flapping. */
  flappingAddress(host: string): SeenAt | undefined;
}

/** A host that is connected to another server counts as disconnected here. */
export function hostStatuses(
  { epoch, hosts }: Pick<MeshState, "epoch" | "hosts">,
  { hub, flappingAddress, members }: HostStatusDeps,
): HostStatus[] {
  const clocks = new Map(members().map((member) => [member.name, wrongClockOf(member)]));
  const statuses = new Map(hub.statuses().map((status) => [status.host, status]));
  return hosts.map(({ name, addresses }): HostStatus => {
    const status = statuses.get(name);
    const nack = status?.nack;
    const copies = hub.cloneDetector.copiesOf(name);
    const seen = flappingAddress(name);
    const clockAheadMs = clocks.get(name);
    return {
      name,
      address: addresses[0],
      isConnected: status?.isConnected ?? false,
      agentVersion: status?.agentVersion || undefined,
      ackedVersion: status?.acked?.epoch === epoch ? status.acked.version : undefined,
      ...(nack === undefined ? {} : { nack: { version: nack.version, reasons: nack.reasons } }),
      unstoredFrom: status?.storage?.unstoredFrom,
      storageProblem: status?.storage?.problem,
      taskProblems: hub.sessionOf(name)?.taskProblems,
      certificateExpiresAtMs: hub.certificateExpiryOf(name),
      // A host without a session may have been upgraded since it announced its capabilities.
      ...(status?.isConnected ? closedAt(hub, name) : {}),
      ...(copies.length === 0 ? {} : { copies }),
      ...(seen === undefined ? {} : { flappingAddress: seen }),
      ...(clockAheadMs === undefined ? {} : { clockAheadMs }),
    };
  });
}

function closedAt({ latest }: Hub, host: string): Pick<HostStatus, "failClosed"> {
  const closed = latest?.failClosedAt(host) ?? [];
  return closed.length === 0 ? {} : { failClosed: closed };
}

/** A host can fail closed on every policy, or fail to match every task. It must not fill a response. */
const LISTED_MAX = 10;

export const wallTime = z.number().min(0).max(1e15);
const version = z.int().nonnegative();
const seenAt = z.strictObject({ address: z.string().max(64), sinceMs: wallTime });
const reasons = z.array(z.string().max(NACK_REASON_CHARS_MAX)).max(NACK_REASONS_MAX + 1);
const text = z.string().max(1_024);

/** The facts that only the server with a host's session has. */
export const sessionStatus = z.strictObject({
  agentVersion: z.string().max(64).optional(),
  ackedVersion: version.optional(),
  unstoredFrom: version.optional(),
  storageProblem: z.string().max(STORAGE_PROBLEM_CHARS_MAX).optional(),
  taskProblems: taskProblemsReport.shape.problems.readonly().optional(),
  nack: z.strictObject({ version, reasons: reasons.readonly() }).optional(),
  certificateExpiresAtMs: wallTime.optional(),
  failClosed: z
    .array(z.strictObject({ document: text, unknown: z.array(text).readonly() }))
    .readonly()
    .optional(),
  copies: z.array(seenAt).max(16).readonly().optional(),
  flappingAddress: seenAt.optional(),
});
export type SessionStatus = z.infer<typeof sessionStatus>;

/** The hosts that are connected to this server. `ackedVersion` is absent in another epoch. */
export function connectedHosts(epoch: number, deps: HostStatusDeps) {
  const { hub } = deps;
  const since = new Map(hub.statuses().map((one) => [one.host, one.since]));
  return hostStatuses({ epoch, hosts: hub.latest?.hosts ?? [] }, deps).flatMap(
    ({ name, isConnected, address: _, clockAheadMs: __, failClosed, ...facts }) => {
      const status: SessionStatus = {
        ...facts,
        taskProblems: facts.taskProblems?.slice(0, LISTED_MAX),
        failClosed: failClosed?.slice(0, LISTED_MAX),
      };
      return isConnected ? { name, sinceMs: since.get(name) ?? 0, status } : [];
    },
  );
}

/**
 * Takes the session's facts from the other server. Any facts that this server has from an earlier
 * session are dropped.
 */
export function withSession(status: HostStatus, session: SessionStatus | undefined): HostStatus {
  if (session === undefined) return status;
  const { nack: _, failClosed: __, ...own } = status;
  const { agentVersion, ackedVersion, nack, failClosed, copies, flappingAddress } = session;
  // Either server may have issued the host's latest certificate.
  const expiries = [own, session].flatMap((one) => one.certificateExpiresAtMs ?? []);
  return {
    ...own,
    isConnected: true,
    agentVersion,
    ackedVersion,
    unstoredFrom: session.unstoredFrom,
    storageProblem: session.storageProblem,
    taskProblems: session.taskProblems,
    certificateExpiresAtMs: expiries.length === 0 ? undefined : Math.max(...expiries),
    ...(nack && { nack }),
    ...(failClosed && { failClosed }),
    ...(copies && { copies }),
    ...(flappingAddress && { flappingAddress }),
  };
}
