// What the config server remembers, behind an interface: embedded SQLite, or Consul's KV; test/contract/store.contract.ts holds
// both to it. One write is one transaction. A write names the version it was computed from, so that
// several servers over one store never lose each other's changes: on `conflict`, read again and compute again.

import type { AuditFilter, AuditRecord } from "../../agent/api/operator/audit.ts";
import type { DiscoveredService, DiscoveredTask } from "../../agent/api/operator/discovered.ts";
import type { TokenGroup } from "../../agent/api/operator/operator-api.ts";
import { groupOf } from "../../agent/api/resource.ts";
import type { ResourceDocument } from "../../agent/api/schema/document.ts";
import type { StepChecks, StepContent, StepPhase } from "../../agent/api/session/adoption.ts";
import { matchesPattern } from "../../agent/api/session/join-token.ts";
import { err, ok, type Result } from "../../agent/base/result.ts";

/** `epoch` rises when the whole was replaced, `version` with every change that agents can see. */
export interface Position {
  readonly epoch: number;
  readonly version: number;
}

export interface ResourceKey {
  readonly apiVersion: string;
  readonly kind: string;
  readonly namespace: string;
  readonly name: string;
}

export interface StoredResource {
  readonly document: ResourceDocument;
  /** The version that last changed it. */
  readonly revision: number;
}

/** Settings that only operators choose for a host, directly or through a join token. */
export interface HostSettings {
  /** Workloads select hosts by these. Absent: none. */
  readonly labels?: { readonly [name: string]: string };
  /** The server removes the host after it has been away for this long. Absent: never. */
  readonly removeAfterMs?: number;
}

/** How a host joined with a group token. */
export interface HostGroup {
  readonly name: string;
  /** As `meshctl token list` shows it. */
  readonly tokenId: string;
  /** Tells this member from all earlier and later hosts of its name: the start of the hash of its join request. */
  readonly membership: string;
}

/** A host that joined. */
export interface HostRecord extends HostSettings {
  readonly name: string;
  /** `NAMESPACE/ACCOUNT`, as its tokens and operators granted; nothing the host says widens it. */
  readonly serviceAccounts: readonly string[];
  /** Where the host's workloads are reached; stated by its token, or the address its session came from. */
  readonly addresses: readonly string[];
  /** True when an operator stated the addresses: then what is observed does not replace them. */
  readonly areAddressesPinned: boolean;
  /** Where programs listen that are none of its workloads, as its agent sees them (agent/base/net/listen-address.ts); absent: nowhere. It only takes away from what the host has. */
  readonly taken?: readonly string[];
  /** Workloads with a probe (`NAMESPACE/NAME`) whose apps are ready there, as its agent sees them; absent: none. */
  readonly ready?: readonly string[];
  readonly joinedAtMs: number;
  /** Its certificates are of this moment or later: see memberSince(). Joining again does not change it; absent: before this was kept. */
  readonly memberSinceMs?: number;
  /** Absent: it joined with a token for one host. */
  readonly group?: HostGroup;
  /** Its latest step of `meshctl adopt --apply`. */
  readonly step?: StepRecord;
}

/** See registry/model/adoption-steps.ts. */
export interface StepRecord {
  readonly id: string;
  /** The operator who started it. */
  readonly by: string;
  readonly phase: StepPhase;
  readonly checks: StepChecks;
  /** Absent: an older server began the step. */
  readonly content?: StepContent;
  /** See PendingStep. */
  readonly isLocating?: boolean;
  /** Both are empty once the step has ended. */
  readonly put: readonly ResourceDocument[];
  readonly remove: readonly ResourceKey[];
  /** Those of `put` that were stored when it began (refOf), and the version at that time. */
  readonly replaces: readonly string[];
  readonly version: number;
  /** Wall clock. The server undoes it at `untilMs`; see registry/controllers/adopt-clock.ts. */
  readonly sinceMs: number;
  readonly untilMs: number;
  /** Callers' hosts that have recorded their answers, and that have compared them. */
  readonly ready: readonly string[];
  readonly passed: readonly string[];
  /** `NAMESPACE/ACCOUNT`, if the host did not hold it before. */
  readonly granted?: string | undefined;
  readonly confirmedBy?: string;
  readonly notes: readonly string[];
}

/** The secret itself is never stored: only its SHA-256, hex. */
export interface TokenRecord extends HostSettings {
  readonly secretSha256: string;
  /** With `group`: a name pattern. That is no valid name, so a server without group tokens admits no host with the token. */
  readonly host: string;
  /** Present: the token can be used many times, and is never marked as used. */
  readonly group?: TokenGroup;
  readonly serviceAccounts: readonly string[];
  readonly addresses: readonly string[];
  readonly createdBy: string;
  readonly createdAtMs: number;
  readonly expiresAtMs: number;
  readonly usedAtMs?: number;
  /** Of the request that used it, which may be repeated; see REPEAT_MAX_MS. */
  readonly requestSha256?: string | undefined;
}

export interface OperatorRecord {
  readonly name: string;
  readonly secretSha256: string;
  /** Of a reader's or writer's token. `secretSha256` is empty then, so that an older server never takes the token for an admin's. */
  readonly readOnlySha256?: string;
  /** Namespaces in which the token writes; absent: none. */
  readonly writes?: readonly string[];
  /** Namespaces whose calls the token may tap, or `*`; absent: none. Older servers ignore it. */
  readonly taps?: readonly string[];
  readonly createdAtMs: number;
  /** Absent: never. So were tokens made before they expired. */
  readonly expiresAtMs?: number;
  /** The operator who made it; absent: the server itself. */
  readonly createdBy?: string;
}

/** Who may operate the mesh, which hosts are invited, and what is kept sealed. */
export interface Access {
  /** Sorted by name. */
  readonly operators: readonly OperatorRecord[];
  /** Used and expired ones too, for DEAD_TOKEN_KEPT_MS. */
  readonly tokens: readonly TokenRecord[];
  /** Sorted by name. */
  readonly secrets: readonly SealedSecret[];
}
export interface AccessChange {
  readonly putOperators: readonly OperatorRecord[];
  /** By name. */
  readonly removeOperators: readonly string[];
  /** By the hash of their secret. */
  readonly removeTokens: readonly string[];
  readonly putSecrets?: readonly SealedSecret[];
  /** By name. */
  readonly removeSecrets?: readonly string[];
  readonly who: string;
  /** Lines for the audit, which make a version; none: neither. */
  readonly what: readonly string[];
  readonly atMs: number;
}

/** A service's place in the virtual ranges; kept after the service is gone so that no other gets it within a day. */
export interface Allocation {
  readonly service: string;
  readonly index: number;
  readonly freedAtMs?: number;
  /** The source whose service took it. */
  readonly source?: string;
}

export type { AuditRecord };

/** A store keeps the resources of this many changes for `meshctl undo`, at up to 64 KB each. */
export const UNDO_CHANGES_MAX = 1_000;

export interface AuditDetail {
  /** Also load the changed fields, which take tens of KB a version at worst. Default: only the sentences. */
  readonly hasChanges?: boolean;
}

export type AuditSearch = AuditDetail & Pick<AuditFilter, "who" | "text">;

/** A part of the audit. A version may have no records, as when a source reports a task. */
export interface AuditSpan {
  /** Whole versions, oldest first. */
  readonly records: readonly AuditRecord[];
  /** Ranges of versions of which no record is lost, oldest first. */
  readonly ranges: readonly (readonly [from: number, to: number])[];
  /** Before this version the store keeps only operators' records. Absent: it has dropped none. */
  readonly wholeFrom?: number | undefined;
  /** The store has no later records. */
  readonly isLast: boolean;
}

/** What the mesh's servers keep for others, such as a gateway's key. The store cannot read it: see ca/vault.ts. */
export interface SealedSecret {
  readonly name: string;
  readonly sealed: string;
}

/** All of one version, read at one moment. */
export interface MeshState extends Position {
  readonly resources: readonly StoredResource[];
  readonly hosts: readonly HostRecord[];
  readonly allocations: readonly Allocation[];
  /** Of all sources, sorted by serviceKey(). */
  readonly discovered: readonly DiscoveredService[];
  /** Sorted by taskKey(); absent: none. */
  readonly tasks?: readonly DiscoveredTask[];
  /** Sorted by name. */
  readonly secrets: readonly SealedSecret[];
}

export interface DiscoveredChange {
  readonly putDiscovered: readonly DiscoveredService[];
  /** By serviceKey(). */
  readonly removeDiscovered: readonly string[];
  readonly putTasks?: readonly DiscoveredTask[];
  /** By taskKey(). */
  readonly removeTasks?: readonly string[];
}

/** Older servers read every row of `discovered` as a service of Consul, so other sources have a table of their own. */
export const tableOfService = (key: string) =>
  key.includes("/") ? "source_service" : "discovered";

export interface Commit extends DiscoveredChange {
  /** The version the change was computed from. */
  readonly expectVersion: number;
  readonly put: readonly ResourceDocument[];
  readonly remove: readonly ResourceKey[];
  readonly putHosts: readonly HostRecord[];
  /** By name. */
  readonly removeHosts: readonly string[];
  readonly putAllocations: readonly Allocation[];
  readonly who: string;
  readonly what: readonly string[];
  readonly atMs: number;
  /** See registry/changes/undo-log.ts. The store keeps it apart from the audit, so that no read of the audit loads it. */
  readonly sealedEdits?: string | undefined;
}

export interface TokenUse {
  readonly secretSha256: string;
  /** The host that presents it; must be the one the token names. */
  readonly host: string;
  readonly atMs: number;
  /** Where the request came from: the host's address when the token states none. */
  readonly observedAddress: string | undefined;
  /** Of the certificate request, hex; absent: this use cannot be repeated. */
  readonly requestSha256?: string;
}

export type TokenRefusal =
  | "token_unknown"
  | "token_used"
  | "token_expired"
  | "token_wrong_host"
  | "name_taken"
  | "group_full";

export type JoinVerdict = Result<HostRecord, TokenRefusal>;

/** The store itself is away or not to be believed. Reads may go on from memory; no write is half done. */
export class StoreUnavailable extends Error {
  /** What the operator does next. */
  readonly next: string;

  constructor(message: string, next: string, cause?: unknown) {
    super(message, { cause });
    this.next = next;
  }
}

/** `board`: counts of Rollouts. `servers`: the URLs of each server. */
export type ExchangeTopic = "board" | "servers";

/** Methods that write, and reads of what is not in memory, reject with StoreUnavailable. */
export interface Store {
  position(): Promise<Position>;
  state(): Promise<MeshState>;
  /** Acknowledged means durable: what resolved survives kill -9 and power loss. */
  commit(change: Commit): Promise<Result<Position, "conflict">>;

  /** `what`: a line for the audit, which makes a version; absent: neither. */
  addToken(token: TokenRecord, what?: string): Promise<void>;
  /** The token as this server has it, in any condition. It answers without a request to Consul. */
  token(secretSha256: string): Promise<TokenRecord | undefined>;
  /** What useToken would say now, with nothing changed. Tokens are found by the SHA-256 of 256 random bits: how long that takes tells
   *  of a hash that nobody can aim at. */
  checkToken(use: TokenUse): Promise<Result<HostRecord, TokenRefusal>>;
  /** Marks the token used and writes the host's record in one transaction: exactly one caller ever succeeds, and may repeat its request.
   *  A group token stays usable; the same transaction checks that the name is free and that the group has room. */
  useToken(use: TokenUse): Promise<Result<HostRecord, TokenRefusal>>;
  /** As useToken() for each use in turn, in one transaction and one version. The audit names one author for a version, so the tokens
   *  should have the same creator. */
  useTokens(uses: readonly TokenUse[]): Promise<readonly JoinVerdict[]>;
  host(name: string): Promise<HostRecord | undefined>;

  operators(): Promise<readonly OperatorRecord[]>;
  access(): Promise<Access>;
  secret(name: string): Promise<SealedSecret | undefined>;
  /** `compute` sees what is there at the moment of the write, and is called again if another server's write came first. */
  changeAccess<E extends string>(
    compute: (access: Access) => Result<AccessChange, E>,
  ): Promise<Result<AccessChange, E>>;
  /** The newest records that match, newest first. */
  audit(countMax: number, search?: AuditSearch): Promise<readonly AuditRecord[]>;
  /** The records of at most `versionsMax` versions after `version` that the store still has. */
  auditAfter(version: number, versionsMax: number, detail?: AuditDetail): Promise<AuditSpan>;
  /** Commit.sealedEdits of that version. Undefined: it had none, or KEPT_CHANGES_MAX later commits had some. */
  sealedEdits(version: number): Promise<string | undefined>;
  /** Calls back after another server's write came, which state() then shows. Returns how to end it. */
  onForeignWrite(listener: () => void): () => void;
  /** Shows `text` to the other servers over this store, in place of the one before, and returns theirs. A text goes soon after its
   *  server's end. Each topic has texts of its own. */
  exchange(text: string, topic?: ExchangeTopic): Promise<readonly string[]>;
  close(): Promise<void>;
}

export const keyOf = (document: ResourceDocument): ResourceKey => ({
  apiVersion: document.apiVersion,
  kind: document.kind,
  namespace: document.metadata.namespace,
  name: document.metadata.name,
});

/** What makes a resource the same resource: `networking.istio.io/v1` and `v1beta1` of a kind and name are one. */
export const keyText = ({ apiVersion, kind, namespace, name }: ResourceKey): string =>
  `${groupOf(apiVersion)}/${kind}/${namespace}/${name}`;

/** Used and expired tokens are forgotten after this long: by then their secret is refused as unknown. */
export const DEAD_TOKEN_RETENTION_MS = 30 * 86_400_000;

/** How far the clocks of several servers of one mesh may be apart. With the backdating of certificates it stays below CLOCK_OFF_MS. */
const SERVER_SKEW_MAX_MS = 20_000;

/** A machine that had the name before may hold a certificate that is a moment old, from a server whose clock is ahead. So membership
 *  begins later than any of these, and the new member's certificates are dated accordingly (registry/ca/issuer.ts). */
export const memberSince = (joinedAtMs: number): number => joinedAtMs + SERVER_SKEW_MAX_MS;

/** The answer to a join may get lost. For this long after its use, the token admits the same certificate request again: its answer is worth
 *  nothing without the key. */
export const REPEAT_MAX_MS = 3_600_000;

/** Not for a host that was expelled or joined by another token since. */
const isRepeat = (
  { usedAtMs = 0, requestSha256 }: TokenRecord,
  use: TokenUse,
  before: HostRecord | undefined,
): before is HostRecord =>
  requestSha256 !== undefined &&
  requestSha256 === use.requestSha256 &&
  use.atMs - usedAtMs < REPEAT_MAX_MS &&
  before?.joinedAtMs === usedAtMs;

/** Of a join token's hash: the id in `meshctl token list`. It reveals nothing of the secret. */
export const TOKEN_ID_CHARS = 12;
/** Hex digits of a membership id: 80 bits. */
const MEMBERSHIP_CHARS = 20;

/** The host that a token makes when it is used, or why it makes none. `holder` has the name now, and is itself the result of a repeated
 *  request: then the store writes nothing. `sizeOf` counts the members of a group. */
export function hostOfUse(
  token: TokenRecord | undefined,
  use: TokenUse,
  holder: HostRecord | undefined,
  sizeOf: (group: string) => number,
): Result<HostRecord, TokenRefusal> {
  if (token === undefined) return err("token_unknown");
  if (token.group !== undefined) return hostOfGroupUse(token, token.group, use, holder, sizeOf);
  // A member of a group chose its own name. Its certificates must not gain the grants of a token for that name.
  return hostOfSingleUse(token, use, holder?.group === undefined ? holder : undefined);
}

function hostOfSingleUse(
  token: TokenRecord,
  use: TokenUse,
  before: HostRecord | undefined,
): Result<HostRecord, TokenRefusal> {
  if (token.host !== use.host) return err("token_wrong_host");
  if (token.usedAtMs !== undefined)
    return isRepeat(token, use, before) ? ok(before) : err("token_used");
  if (use.atMs >= token.expiresAtMs) return err("token_expired");
  const observed = use.observedAddress === undefined ? [] : [use.observedAddress];
  // Addresses and grants that an operator stated stay: a token for one more account takes nothing away.
  const stated = before?.areAddressesPinned === true ? before.addresses : [];
  const addresses = token.addresses.length > 0 ? token.addresses : stated;
  return ok({
    name: token.host,
    serviceAccounts: [...new Set([...(before?.serviceAccounts ?? []), ...token.serviceAccounts])],
    addresses: addresses.length > 0 ? addresses : observed,
    areAddressesPinned: addresses.length > 0,
    joinedAtMs: use.atMs,
    ...settingsOf(token, before),
    ...(before === undefined
      ? { memberSinceMs: memberSince(use.atMs) }
      : before.memberSinceMs === undefined
        ? {}
        : { memberSinceMs: before.memberSinceMs }),
  });
}

/** A group token only creates hosts. It never replaces one, not even a silent member of its own group. */
function hostOfGroupUse(
  token: TokenRecord,
  { name, hostsMax }: TokenGroup,
  use: TokenUse,
  holder: HostRecord | undefined,
  sizeOf: (group: string) => number,
): Result<HostRecord, TokenRefusal> {
  const membership = use.requestSha256?.slice(0, MEMBERSHIP_CHARS);
  if (membership === undefined || !matchesPattern(token.host, use.host))
    return err("token_wrong_host");
  const tokenId = token.secretSha256.slice(0, TOKEN_ID_CHARS);
  const isSameRequest =
    holder?.group?.tokenId === tokenId && holder.group.membership === membership;
  if (isSameRequest && use.atMs - holder.joinedAtMs < REPEAT_MAX_MS) return ok(holder);
  if (use.atMs >= token.expiresAtMs) return err("token_expired");
  if (holder !== undefined) return err("name_taken");
  if (sizeOf(name) >= hostsMax) return err("group_full");
  return ok({
    name: use.host,
    serviceAccounts: token.serviceAccounts,
    addresses: use.observedAddress === undefined ? [] : [use.observedAddress],
    areAddressesPinned: false,
    joinedAtMs: use.atMs,
    memberSinceMs: memberSince(use.atMs),
    ...settingsOf(token, undefined),
    group: { name, tokenId, membership },
  });
}

/** The token's settings win. The host keeps those that the token does not name. */
function settingsOf(token: HostSettings, before: HostSettings | undefined): HostSettings {
  const labels = { ...before?.labels, ...token.labels };
  const removeAfterMs = token.removeAfterMs ?? before?.removeAfterMs;
  return {
    ...(Object.keys(labels).length === 0 ? {} : { labels }),
    ...(removeAfterMs === undefined ? {} : { removeAfterMs }),
  };
}

/** The audit line of a join. */
export const joinLine = ({ name, group }: HostRecord): string =>
  group === undefined
    ? `join host ${name}`
    : `join host ${name} to group ${group.name} with token ${group.tokenId}`;
