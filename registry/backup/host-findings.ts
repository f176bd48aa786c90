// Compares a restored store's hosts and grants with the hosts' evidence. Pure.
import type { RestoreFinding } from "#agent/api/operator/restore.ts";
import { canonicalJson } from "#agent/api/resource.ts";
import type { HostChange } from "#registry/changes/host-changes.ts";
import { restoreRevocations } from "#registry/revocation/revocation-changes.ts";
import type { HostRecord, MeshState } from "#registry/store/store.ts";
import type { Evidence } from "./evidence.ts";

export interface HostPlan {
  readonly findings: readonly RestoreFinding[];
  /** The change that a confirmation commits. */
  readonly change: HostChange;
}

export function planHosts(evidence: Evidence, state: MeshState): HostPlan {
  const before = new Map(state.hosts.map((host) => [host.name, host]));
  // A revoked host still has a valid receipt from before its revocation.
  const hosts = evidence.newer.map(({ receipt }) => receipt.host);
  const revoked = restoreRevocations({ ...state, hosts, revocations: [] }, state.revocations ?? []);
  const after = new Map([...hosts, ...revoked.putHosts].map((host) => [host.name, host]));
  for (const name of revoked.removeHosts ?? []) after.delete(name);
  const findings: RestoreFinding[] = [];
  const putHosts: HostRecord[] = [];
  for (const [name, host] of after) {
    const found = differences(before.get(name), host).join("; ");
    if (found === "") continue;
    findings.push({ subject: `host ${name}`, found, effect: "the server stores this" });
    putHosts.push({ ...host, ready: before.get(name)?.ready ?? [] });
  }
  const actions = findings.map(({ subject, found }) => `recover ${subject}: ${found}`);
  for (const { host, account, reason, atMs, returnedBy } of state.revocations ?? []) {
    const found = `${account ?? "membership"} revoked (${reason}) at ${new Date(atMs).toISOString()}`;
    // An epoch is its start in Unix seconds. An older entry belongs to an earlier restore.
    if (
      returnedBy !== undefined &&
      reason !== "logged_out" &&
      atMs >= evidence.restored.epoch * 1_000
    )
      findings.push({ subject: `host ${host}`, found, effect: "it stays revoked" });
  }
  return { findings, change: { putHosts, actions } };
}

function differences(before: HostRecord | undefined, after: HostRecord): string[] {
  const [had, has] = [before?.serviceAccounts ?? [], after.serviceAccounts];
  const lines = [
    ...has.filter((one) => !had.includes(one)).map((one) => `gained the grant ${one}`),
    ...had.filter((one) => !has.includes(one)).map((one) => `lost the grant ${one}`),
  ];
  if (before?.memberSinceMs !== after.memberSinceMs) return ["joined after the backup", ...lines];
  if (
    (before.minIssuedAtMs ?? 0) < (after.minIssuedAtMs ?? 0) ||
    before.joinedAtMs < after.joinedAtMs
  )
    lines.push("replaced its certificate");
  if (before.joinKey !== after.joinKey) lines.push("joined again with another key");
  for (const field of [
    "labels",
    "addresses",
    "removeAfterMs",
    "drained",
    "grantGenerations",
  ] as const) {
    const value = canonicalJson(after[field] ?? null);
    if (canonicalJson(before[field] ?? null) !== value) lines.push(`has ${field} ${value}`);
  }
  return lines;
}
