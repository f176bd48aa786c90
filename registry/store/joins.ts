// Decides a batch of joins. Each join sees the hosts and used tokens of the joins
// before it. Pure.

import type { Revocation } from "#agent/api/session/revocations.ts";
import { err } from "#agent/base/result.ts";
import { revocationsOf, withWithdrawal } from "#registry/revocation/ended-identities.ts";
import { MachinePlan } from "./machines.ts";
import { findRow } from "./sorted-rows.ts";
import {
  type HostRecord,
  hostOfUse,
  type JoinVerdict,
  joinLine,
  TABLES,
  type TableChanges,
  type Tables,
  type TokenRecord,
  type TokenUse,
} from "./store.ts";

export interface JoinPlan extends TableChanges<"machines" | "challenges"> {
  /** In the order of the uses. */
  readonly verdicts: readonly JoinVerdict[];
  readonly putHosts: readonly HostRecord[];
  readonly putRevocations: readonly Revocation[];
  /** Single-host tokens, marked as used. */
  readonly putTokens: readonly TokenRecord[];
  /** Undefined: nothing changes. */
  readonly audit: { user: string; actions: string[]; atMs: number } | undefined;
}

export function planJoins(uses: readonly TokenUse[], stored: Tables): JoinPlan {
  const hosts = new Map<string, HostRecord>();
  const tokens = new Map<string, TokenRecord>();
  const grown = new Map<string, number>();
  const grow = ({ group }: Partial<HostRecord> = {}, by: number): void => {
    if (group !== undefined) grown.set(group.name, (grown.get(group.name) ?? 0) + by);
  };
  const sizeOf = (group: string): number =>
    countMembers(stored.hosts, group) + (grown.get(group) ?? 0);
  const putRevocations: Revocation[] = [];
  const machines = new MachinePlan(stored);
  let audit: JoinPlan["audit"];
  const verdicts = uses.map((use) => {
    const { secretSha256, atMs, requestSha256, attestation } = use;
    const refusal = attestation && machines.refusal(attestation, use.host);
    if (refusal !== undefined) return err(refusal);
    const token = tokens.get(secretSha256) ?? findRow(stored.tokens, TABLES.tokens, secretSha256);
    const holder = hosts.get(use.host) ?? findRow(stored.hosts, TABLES.hosts, use.host);
    const verdict = hostOfUse(token, use, holder, sizeOf);
    if (!verdict.ok || token === undefined || verdict.value === holder) return verdict;
    if (token.group === undefined)
      tokens.set(secretSha256, { ...token, usedAtMs: atMs, requestSha256 });
    if (attestation !== undefined) machines.add(attestation, use);
    const ended = revocationsOf(holder, verdict.value, use);
    hosts.set(verdict.value.name, ended.reduce(withWithdrawal, verdict.value));
    putRevocations.push(...ended);
    grow(holder, -1);
    grow(verdict.value, 1);
    audit ??= { user: token.createdBy, actions: [], atMs };
    audit.actions.push(joinLine(verdict.value, attestation));
    return verdict;
  });
  return {
    verdicts,
    putHosts: [...hosts.values()],
    putTokens: [...tokens.values()],
    putRevocations,
    ...machines.changes,
    audit,
  };
}

/** Cached for each version of the table, because every join of a group needs the count. */
const groupSizes = new WeakMap<Tables["hosts"], Map<string, number>>();

function countMembers(hosts: Tables["hosts"], group: string): number {
  const sizes = groupSizes.get(hosts) ?? new Map<string, number>();
  const size = sizes.get(group) ?? hosts.filter((host) => host.group?.name === group).length;
  groupSizes.set(hosts, sizes.set(group, size));
  return size;
}
