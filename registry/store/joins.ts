// Decides a batch of joins, for both stores. Each join sees the hosts and used tokens of the joins
// before it. Pure.

import type { Revocation } from "#agent/api/session/revocations.ts";
import { revocationsOf } from "#registry/revocation/ended-identities.ts";
import {
  type HostRecord,
  hostOfUse,
  type JoinVerdict,
  joinLine,
  type TokenRecord,
  type TokenUse,
} from "./store.ts";

/** Lookups in the store as it was before the batch. */
export interface JoinLookups {
  token(secretSha256: string): TokenRecord | undefined;
  host(name: string): HostRecord | undefined;
  sizeOf(group: string): number;
}

export interface JoinPlan {
  /** In the order of the uses. */
  readonly verdicts: readonly JoinVerdict[];
  readonly putHosts: readonly HostRecord[];
  readonly putRevocations: readonly Revocation[];
  /** Single-host tokens, marked as used. */
  readonly putTokens: readonly TokenRecord[];
  /** Undefined: nothing changes. */
  readonly audit: { user: string; actions: string[]; atMs: number } | undefined;
}

export function planJoins(uses: readonly TokenUse[], stored: JoinLookups): JoinPlan {
  const hosts = new Map<string, HostRecord>();
  const tokens = new Map<string, TokenRecord>();
  const grown = new Map<string, number>();
  const grow = ({ group }: Partial<HostRecord> = {}, by: number): void => {
    if (group !== undefined) grown.set(group.name, (grown.get(group.name) ?? 0) + by);
  };
  const sizeOf = (group: string): number => stored.sizeOf(group) + (grown.get(group) ?? 0);
  const putRevocations: Revocation[] = [];
  let audit: JoinPlan["audit"];
  const verdicts = uses.map((use) => {
    const { secretSha256, atMs, requestSha256 } = use;
    const token = tokens.get(secretSha256) ?? stored.token(secretSha256);
    const holder = hosts.get(use.host) ?? stored.host(use.host);
    const verdict = hostOfUse(token, use, holder, sizeOf);
    if (!verdict.ok || token === undefined || verdict.value === holder) return verdict;
    if (token.group === undefined)
      tokens.set(secretSha256, { ...token, usedAtMs: atMs, requestSha256 });
    hosts.set(verdict.value.name, verdict.value);
    putRevocations.push(...revocationsOf(holder, verdict.value, use));
    grow(holder, -1);
    grow(verdict.value, 1);
    audit ??= { user: token.createdBy, actions: [], atMs };
    audit.actions.push(joinLine(verdict.value));
    return verdict;
  });
  return {
    verdicts,
    putHosts: [...hosts.values()],
    putTokens: [...tokens.values()],
    putRevocations,
    audit,
  };
}
