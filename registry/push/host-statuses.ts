// Builds each host's status from this server's sessions, and merges those of other servers
// (docs/design/config-server.md).

import * as z from "zod";
import {
  type SeenAt,
  type SessionStatus,
  sessionStatus,
  wallTime,
} from "#agent/api/messages/session-status.ts";
import type { HostStatus } from "#agent/api/operator/operator-api.ts";
import { type MemberReport, wrongClockOf } from "#agent/api/session/gossip.ts";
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
  return hosts.map(({ name, addresses, drained }): HostStatus => {
    const status = statuses.get(name);
    const nack = status?.nack;
    const copies = hub.cloneDetector.copiesOf(name);
    const seen = flappingAddress(name);
    const clockAheadMs = clocks.get(name);
    return {
      name,
      address: addresses[0],
      ...(drained && { drained }),
      isConnected: status?.isConnected ?? false,
      agentVersion: status?.agentVersion || undefined,
      ackedVersion: status?.acked?.epoch === epoch ? status.acked.version : undefined,
      ...(nack === undefined ? {} : { nack: { version: nack.version, reasons: nack.reasons } }),
      unstoredFrom: status?.storage?.unstoredFrom,
      storageProblem: status?.storage?.problem,
      taskProblems: hub.sessionOf(name)?.taskProblems,
      warnings: hub.sessionOf(name)?.warnings,
      certificateExpiresAtMs: hub.certificateExpiryOf(name),
      firstExpiryMs: status?.storage?.firstExpiryMs,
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

/** An item of connectedHosts(), as other servers receive it. */
export const connectedHost = z.object({
  name: z.string().min(1).max(253),
  sinceMs: wallTime,
  isOriginal: z.boolean(),
  status: sessionStatus,
});

/** The hosts that are connected to this server. `ackedVersion` is absent in another epoch. */
export function connectedHosts(epoch: number, deps: HostStatusDeps, omitsPeers: boolean) {
  const { hub } = deps;
  return hostStatuses({ epoch, hosts: hub.latest?.hosts ?? [] }, deps).flatMap(
    ({ name, isConnected, address: _, clockAheadMs: __, drained: ___, failClosed, ...facts }) => {
      const status: SessionStatus = {
        ...facts,
        taskProblems: facts.taskProblems?.slice(0, LISTED_MAX),
        failClosed: failClosed?.slice(0, LISTED_MAX),
        ...(omitsPeers && { warnings: facts.warnings?.map(({ peers: _, ...warning }) => warning) }),
      };
      const sinceMs = hub.sessionOf(name)?.sinceMs ?? 0;
      return isConnected ? { name, sinceMs, isOriginal: isOriginalAt(hub, name), status } : [];
    },
  );
}

/** True if the host's session at this server responds, and comes from the host's stored address. */
export function isOriginalAt(hub: HostStatusDeps["hub"], host: string): boolean {
  const session = hub.sessionOf(host);
  return session?.isSilent === false && session.remoteAddress === hub.recordOf(host)?.addresses[0];
}

/**
 * Takes the session's facts from the other server. Any facts that this server has from an earlier
 * session are dropped.
 */
export function withSession(status: HostStatus, session: SessionStatus | undefined): HostStatus {
  if (session === undefined) return status;
  const { name, address, drained, clockAheadMs, copies, flappingAddress } = status;
  // Either server may have issued the host's latest certificate.
  const expiries = [status, session].flatMap((facts) => facts.certificateExpiresAtMs ?? []);
  return {
    name,
    address,
    drained,
    clockAheadMs,
    copies,
    flappingAddress,
    ...session,
    isConnected: true,
    certificateExpiresAtMs: expiries.length === 0 ? undefined : Math.max(...expiries),
  };
}
