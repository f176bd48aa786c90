// Compares a restored store's hosts and grants with the hosts' evidence. Pure.
import type { RestoreFinding } from "../../agent/api/operator/restore.ts";
import { canonicalJson } from "../../agent/api/resource.ts";
import type { HostChange } from "../changes/host-changes.ts";
import type { HostRecord } from "../store/store.ts";
import type { Evidence } from "./evidence.ts";

export interface HostPlan {
  readonly findings: readonly RestoreFinding[];
  /** The change that a confirmation commits. */
  readonly change: HostChange;
}

export function planHosts(evidence: Evidence, stored: readonly HostRecord[]): HostPlan {
  const before = new Map(stored.map((host) => [host.name, host]));
  const after = new Map(before);
  for (const { receipt } of evidence.newer) after.set(receipt.host.name, receipt.host);
  const findings: RestoreFinding[] = [];
  const putHosts: HostRecord[] = [];
  for (const [name, host] of after) {
    const found = differences(before.get(name), host).join("; ");
    if (found === "") continue;
    findings.push({ subject: `host ${name}`, found, effect: "the server stores this" });
    putHosts.push({ ...host, ready: before.get(name)?.ready ?? [] });
  }
  const actions = findings.map(({ subject, found }) => `recover ${subject}: ${found}`);
  return { findings, change: { putHosts, actions } };
}

function differences(before: HostRecord | undefined, after: HostRecord): string[] {
  const [had, has] = [before?.serviceAccounts ?? [], after.serviceAccounts];
  const lines = [
    ...has.filter((one) => !had.includes(one)).map((one) => `gained the grant ${one}`),
    ...had.filter((one) => !has.includes(one)).map((one) => `lost the grant ${one}`),
  ];
  if (before?.memberSinceMs !== after.memberSinceMs) return ["joined after the backup", ...lines];
  if ((before.minIssuedAtMs ?? 0) < (after.minIssuedAtMs ?? 0))
    lines.push("replaced its certificate");
  for (const field of ["labels", "addresses", "removeAfterMs"] as const) {
    const value = canonicalJson(after[field] ?? null);
    if (canonicalJson(before[field] ?? null) !== value) lines.push(`has ${field} ${value}`);
  }
  return lines;
}
