// Converts store writes to row changes for the tables of consul-pages.ts. Pure.
import { type DiscoveredService, serviceKey, taskKey } from "#agent/api/operator/discovered.ts";
import type { Revocation } from "#agent/api/session/revocations.ts";
import { revocationKey } from "#registry/revocation/ended-identities.ts";
import type { RowChange } from "./consul-pages.ts";
import type { MeshTables } from "./consul-tables.ts";
import {
  type Access,
  type AccessRows,
  type Commit,
  DEAD_TOKEN_RETENTION_MS,
  keyOf,
  keyText,
  type MeshState,
  type StagedRows,
  type TokenRecord,
} from "./store.ts";

/** Removals come first, because a later row with the same key wins. */
export function rowsOfCommit(change: Commit, before: MeshTables, version: number): RowChange[] {
  const rows: RowChange[] = [];
  for (const key of change.remove) rows.push(["resource", keyText(key), undefined]);
  for (const document of change.put)
    rows.push(["resource", keyText(keyOf(document)), { document, revision: version }]);
  for (const name of change.removeHosts) rows.push(["host", name, undefined]);
  for (const host of change.putHosts) rows.push(["host", host.name, host]);
  // An index may pass from one service to another, so remove its previous owner's row.
  const given = new Set(change.putAllocations.map(({ index }) => index));
  for (const { service, index } of before.allocations)
    if (given.has(index)) rows.push(["allocation", service, undefined]);
  for (const allocation of change.putAllocations)
    rows.push(["allocation", allocation.service, allocation]);
  for (const key of change.removeDiscovered) rows.push(["discovered", key, undefined]);
  for (const service of change.putDiscovered) rows.push(rowOfService(service));
  for (const key of change.removeTasks ?? []) rows.push(["task", key, undefined]);
  for (const task of change.putTasks ?? []) rows.push(["task", taskKey(task), task]);
  const { removeRevocations = [], putRevocations = [] } = change;
  const expired = removeRevocations.map((key): RowChange => ["revocation", key, undefined]);
  return [...rows, ...expired, ...putRevocations.map(rowOfRevocation), ...rowsOfStaged(change)];
}

const rowsOfStaged = ({ putStaged = [], removeStaged = [] }: StagedRows): RowChange[] => [
  ...removeStaged.map((id): RowChange => ["staged", id, undefined]),
  ...putStaged.map((one): RowChange => ["staged", one.id, one]),
];

export const rowOfRevocation = (one: Revocation): RowChange => [
  "revocation",
  revocationKey(one),
  one,
];

function rowOfService(service: DiscoveredService): RowChange {
  const key = serviceKey(service);
  return ["discovered", key, service];
}

/** All rows of a mesh that is imported from another store. */
export const rowsOfMesh = (
  state: MeshState,
  { operators, tokens, secrets }: Access,
): RowChange[] => [
  ...state.resources.map((one): RowChange => ["resource", keyText(keyOf(one.document)), one]),
  ...state.hosts.map((host): RowChange => ["host", host.name, host]),
  ...state.allocations.map((one): RowChange => ["allocation", one.service, one]),
  ...state.discovered.map(rowOfService),
  ...(state.tasks ?? []).map((one): RowChange => ["task", taskKey(one), one]),
  ...(state.revocations ?? []).map(rowOfRevocation),
  ...rowsOfStaged({ putStaged: state.staged ?? [] }),
  ...operators.map((one): RowChange => ["operator", one.name, one]),
  ...tokens.map((one): RowChange => ["token", one.secretSha256, one]),
  ...secrets.map((one): RowChange => ["secret", one.name, one]),
];

/** Removals first, as above. */
export const rowsOfAccess = (change: AccessRows): RowChange[] => [
  ...change.removeOperators.map((name): RowChange => ["operator", name, undefined]),
  ...change.putOperators.map((operator): RowChange => ["operator", operator.name, operator]),
  ...change.removeTokens.map((hash): RowChange => ["token", hash, undefined]),
  ...(change.putTokens ?? []).map((token): RowChange => ["token", token.secretSha256, token]),
  ...(change.removeSecrets ?? []).map((name): RowChange => ["secret", name, undefined]),
  ...(change.putSecrets ?? []).map((secret): RowChange => ["secret", secret.name, secret]),
];

/** Removes long-expired tokens, which are rejected as unknown from then on. */
export const forgetDeadTokens = (
  tokens: ReadonlyMap<string, TokenRecord>,
  nowMs: number,
): RowChange[] =>
  [...tokens.values()]
    .filter(({ expiresAtMs }) => expiresAtMs < nowMs - DEAD_TOKEN_RETENTION_MS)
    .map(({ secretSha256 }) => ["token", secretSha256, undefined]);

export const accessOf = ({ operators, tokens, secrets }: MeshTables): Access => ({
  operators,
  secrets,
  tokens: [...tokens.values()],
});
