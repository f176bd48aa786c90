// The tables of the config server's persistent state, and their interface. row-store.ts implements
// it on embedded SQLite and on Consul's KV store. Each write is one transaction and
// names the version that it was computed from. So servers that share a store never lose each
// other's changes: on `conflict`, reread and recompute.

import { groupOf } from "#agent/api/kinds.ts";
import type { LoggedRecord } from "#agent/api/operator/audit.ts";
import { serviceKey, taskKey } from "#agent/api/operator/discovered.ts";
import type { JoinRule } from "#agent/api/operator/join-rules.ts";
import type { Silence } from "#agent/api/operator/mesh-problem.ts";
import type { TokenGroup } from "#agent/api/operator/operator-api.ts";
import type { ChangedSettings, PredictedEffect } from "#agent/api/operator/prediction.ts";
import type { Role } from "#agent/api/operator/roles.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type {
  PendingChangePhase,
  StepChecks,
  StepContent,
  StepView,
} from "#agent/api/session/adoption.ts";
import { matchesPattern } from "#agent/api/session/join-token.ts";
import { revocationKey } from "#agent/api/session/revocations.ts";
import type { AddressClaim } from "#agent/api/session/session.ts";
import type { ChangeScope } from "#agent/api/staging/stage-report.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import type { AuditDetail, AuditSearch } from "./audit/reader.ts";
import type { AuditAppend, AuditSegments } from "./audit/segments.ts";
import { AUDIT_INFIX, AUDIT_PREFIX } from "./audit-classes.ts";
import type { ModuleStore } from "./modules/module-store.ts";
import type { QuotaStore } from "./quota/quota-store.ts";

/** Each table, with the key of its rows. See docs/development/adding-a-table.md. */
export const TABLES = {
  resources: ({ document }: StoredResource) => keyText(keyOf(document)),
  hosts: ({ name }: HostRecord) => name,
  /** An index may pass to another service, whose row then replaces the previous owner's. */
  allocations: ({ index }: Allocation) => String(index).padStart(10, "0"),
  /** The services of all sources. */
  discovered: serviceKey,
  tasks: taskKey,
  /** May include expired ones. */
  revocations: revocationKey,
  /** The latest staged changes. */
  staged: ({ id }: StagedRecord) => id,
  /** May include ended ones. */
  silences: ({ place, code = "" }: Silence) => `${code} ${place}`,
  operators: ({ name }: OperatorRecord) => name,
  /** Includes used and expired tokens, for DEAD_TOKEN_RETENTION_MS. */
  tokens: ({ secretSha256 }: TokenRecord) => secretSha256,
  secrets: ({ name }: SealedSecret) => name,
  /** See machines.ts. */
  machines: ({ id }: MachineRecord) => id,
  challenges: ({ id }: SpentChallenge) => id,
  /** At most one row. */
  uptime: (_: UptimeRecord) => "servers",
  /** See requirements.ts. */
  requirements: ({ key }: Requirement) => key,
};

export type Table = keyof typeof TABLES;
/** The rows of each table, sorted by key. All readers share them, and must not modify them. */
export type Tables = { readonly [T in Table]: readonly Parameters<(typeof TABLES)[T]>[0][] };
/** For example, `putHosts` has rows, and `removeHosts` has keys. Removals come first. */
export type TableChanges<Changed extends Table = Table> = {
  readonly [T in Changed as `put${Capitalize<T>}`]?: Tables[T];
} & { readonly [T in Changed as `remove${Capitalize<T>}`]?: readonly string[] };
/** A row as backends and backups store it. An undefined value removes it. */
export type RowChange = readonly [table: Table, key: string, value: unknown];

/**
 * `epoch` rises when the whole state is replaced, and `version` with every change that agents can
 * see.
 */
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
  /** The server removes the host after it has been absent for this long. Absent: never. */
  readonly removeAfterMs?: number;
}

/** How a host joined with a group token. */
export interface HostGroup {
  readonly name: string;
  /** As `meshctl host token list` shows it. */
  readonly tokenId: string;
  /**
   * Distinguishes this member from earlier and later hosts of the same name. It is a prefix of its
   * join request's hash.
   */
  readonly membership: string;
  /** The join rule that admitted it, and the id of its machine. Absent: it had a token. */
  readonly rule?: string;
  readonly machine?: string;
}

/** A machine that a join rule has admitted. The row outlives its host. */
export interface MachineRecord {
  readonly id: string;
  /** The name, the evidence and the time of its latest join. */
  readonly host: string;
  readonly evidence: string;
  readonly joinedAtMs: number;
  /** The key that must sign its next join. Absent: it has left the mesh, or is blocked. */
  readonly joinKey?: string | undefined;
  readonly isBlocked?: boolean;
}

export interface SpentChallenge {
  readonly id: string;
  /** No server accepts the challenge after this time. */
  readonly untilMs: number;
}

/** The verified evidence of a join by a rule. */
export interface Attestation {
  readonly machine: string;
  /** For the audit log. */
  readonly evidence: string;
  /** The host's new key, to which the evidence is bound. */
  readonly publicKey: string;
  /** The machine's earlier join key, if that has signed the request. */
  readonly provenKey?: string | undefined;
  /** Identifies the version of the rule that the evidence matched. */
  readonly ruleCreatedAtMs: number;
  readonly challenge: SpentChallenge;
}

/** A host that joined. */
export interface HostRecord extends HostSettings {
  readonly name: string;
  /**
   * `NAMESPACE/ACCOUNT`, as granted by its tokens and by operators. The host itself cannot extend
   * the list.
   */
  readonly serviceAccounts: readonly string[];
  /**
   * The addresses at which the host's workloads are reached. They come from its token, or from its
   * session's source address.
   */
  readonly addresses: readonly string[];
  /** True if an operator specified the addresses. Observed addresses then do not replace them. */
  readonly areAddressesPinned: boolean;
  /** The other addresses that the host has, or had. Absent: none. */
  readonly claims?: readonly AddressClaim[];
  /** Addresses that the host lists without a proof. They only help to find witnesses. Absent: none. */
  readonly unverifiedAddresses?: readonly string[];
  /**
   * Port conflicts that the agent reports: listen addresses of programs that are not its workloads
   * (agent/base/net/listen-address.ts). Absent: none. They can only remove endpoints from the host.
   */
  readonly portConflicts?: readonly string[];
  /** Workloads with a probe (`NAMESPACE/NAME`) that last passed it, or served before it. Absent: none. */
  readonly ready?: readonly string[];
  /** Set only by operators; see agent/api/session/drain.ts. Absent: none. */
  readonly drained?: readonly string[];
  readonly joinedAtMs: number;
  /**
   * Its certificates are issued at or after this time: see memberSince(). Rejoining does not change
   * it.
   */
  readonly memberSinceMs: number;
  /**
   * Certificates that were issued earlier are rejected too. Each return with an invalid certificate
   * sets it. Unlike a new `memberSinceMs`, it ends no membership.
   */
  readonly minIssuedAtMs?: number;
  /** The public key of its latest join: SubjectPublicKeyInfo in base64. It outlasts a root (ADR 125). */
  readonly joinKey?: string;
  /** Absent: it joined with a single-host token. */
  readonly group?: HostGroup;
  /** How often each `NAMESPACE/ACCOUNT` was revoked in this membership. Absent: never. */
  readonly grantGenerations?: { readonly [account: string]: number };
  /** When each `NAMESPACE/ACCOUNT` was last withdrawn. Its tasks and WorkloadGroups stay closed. */
  readonly withdrawnAtMs?: { readonly [account: string]: number };
  /** The `serviceAccounts` that a Delegation granted. They end with their last Workload on the host. */
  readonly delegatedAccounts?: readonly string[];
  /** Its latest step of `meshctl adopt --apply`. */
  readonly step?: StepRecord;
}

/** See registry/pending/pending-change.ts. */
export interface PendingRecord {
  readonly id: string;
  /** The operator who started it. */
  readonly by: string;
  /** The hash of the author's token, and its roles at the start. */
  readonly credential: { readonly sha256: string; readonly roles: readonly Role[] };
  readonly phase: PendingChangePhase;
  /** Both are empty once it has ended. */
  readonly put: readonly ResourceDocument[];
  readonly remove: readonly ResourceKey[];
  /** The version before its start. */
  readonly version: number;
  /** Wall clock. Servers undo it at `untilMs`; see registry/pending/pending-clock.ts. */
  readonly sinceMs: number;
  readonly untilMs: number;
  readonly notes: readonly string[];
}

/** A change of resources that runs in stages. */
export interface StagedRecord extends PendingRecord {
  readonly isByWriter: boolean;
  readonly stageMs: number;
  readonly checks: StageChecks;
  /** See StagedView.resources. */
  readonly titles: readonly string[];
  /** The version in which its phase began. */
  readonly phaseVersion: number;
  readonly endedAtMs?: number;
  readonly canaries: readonly string[];
  /** The hosts that report after the baseline. A stage waits for those that had traffic. */
  readonly reporters: readonly string[];
  readonly awaited: readonly string[];
}

/** How a staged change is checked. */
export interface StageChecks {
  readonly scope: ChangeScope;
  /** It cannot close a port or break a listener, so such outages have another cause. */
  readonly hasOnlyPolicies: boolean;
  /** The hosts of the workloads in its scope. Only the first ones if there are many. */
  readonly hosts: readonly string[];
  /** The gateways' workloads, whose clients are anonymous. */
  readonly gateways: readonly string[];
  /** The new settings for which the stages get evidence. */
  readonly changed: readonly ChangedSettings[];
  /** False: the operator has confirmed the change, so only harm rolls it back. */
  readonly needsEvidence: boolean;
  /** The operator has accepted the effects. */
  readonly isConfirmed: boolean;
  readonly effects: readonly Pick<
    PredictedEffect,
    "kind" | "caller" | "service" | "workload" | "to" | "status"
  >[];
  /** Why all hosts must get the change at once. Absent: they need not. */
  readonly withoutCanaries?: string | undefined;
}

/** A step of `meshctl adopt --apply`. */
export interface StepRecord extends PendingRecord {
  readonly checks: StepChecks;
  /** Absent: it runs alone. Each resource of a wave is in the `put` of only one step. */
  readonly wave?: { readonly id: string; readonly size: number } | undefined;
  /** The last report of its own host, at which it waits for the other steps of its wave. */
  readonly waitsAt?: "ready" | "armed" | "passed" | "confirmed" | undefined;
  readonly content: StepContent;
  /** See PendingStep. */
  readonly isLocating?: boolean;
  /**
   * Client hosts that have recorded their baseline probe results (`ready`), and that have compared
   * them (`passed`).
   */
  readonly ready: readonly string[];
  readonly passed: readonly string[];
  /** The `NAMESPACE/ACCOUNT` that the step granted, if the host did not have it before. */
  readonly granted?: string | undefined;
  readonly confirmedBy?: string;
  /** The results of the host's previous steps, newest first. Commands may still poll for them. */
  readonly history: readonly StepHistoryEntry[];
}

export interface StepHistoryEntry {
  /** Wall-clock start of the step. */
  readonly sinceMs: number;
  readonly view: StepView;
}

/** A join token. Only the hex SHA-256 of its secret is stored. */
export interface TokenRecord extends HostSettings {
  readonly secretSha256: string;
  /**
   * With `group`: a name pattern. A pattern is no valid name, so a server without group support
   * admits no host with the token.
   */
  readonly host: string;
  /** Present: the token is reusable, and is never marked as used. */
  readonly group?: TokenGroup;
  /** Present: it has no secret, and admits machines by their evidence. */
  readonly rule?: JoinRule;
  readonly serviceAccounts: readonly string[];
  readonly addresses: readonly string[];
  readonly createdBy: string;
  readonly createdAtMs: number;
  readonly expiresAtMs: number;
  readonly usedAtMs?: number;
  /** Hash of the request that used the token, which may be retried; see REPEAT_MAX_MS. */
  readonly requestSha256?: string | undefined;
}

export interface OperatorRecord {
  readonly name: string;
  readonly secretSha256: string;
  /** As normalizeRoles() returns them. */
  readonly roles: readonly Role[];
  readonly createdAtMs: number;
  readonly expiresAtMs: number;
  /** The operator who created it. Absent: the server itself. */
  readonly createdBy?: string;
}

/** One reason why the store needs a release, or a later one. */
export interface Requirement {
  readonly key: string;
  readonly release: string;
  /** A clause for operators. */
  readonly reason: string;
}

/** See registry/hosts/server-uptime.ts. Times are on the wall clock. */
export interface UptimeRecord {
  readonly epoch: number;
  /** Rises with each period. */
  readonly sequence: number;
  /** Downtime before this is unknown. */
  readonly sinceMs: number;
  /** In the order of their recording. */
  readonly periods: readonly { readonly endMs: number; readonly lengthMs: number }[];
}

/** Returns the next record, or undefined to write nothing. */
export type UptimeChange = (
  record: UptimeRecord | undefined,
  epoch: number,
) => UptimeRecord | undefined;

type AccessTable = "operators" | "tokens" | "secrets";
export type Access = Pick<Tables, AccessTable>;
/** The part that authenticates operators. Sessions are secrets. */
export type OperatorAccess = Pick<Access, "operators" | "secrets">;
export type AccessRows = TableChanges<AccessTable>;
/** Computes rows that a store writes in the transaction that replaces its epoch. */
export type OnNewEpoch = (access: Access, restored: Position) => AccessRows;
export interface AccessChange extends AccessRows, TableChanges<"requirements"> {
  readonly user: string;
  /** Audit lines. If there are any, the change creates a version. */
  readonly actions: readonly string[];
  readonly atMs: number;
}

/**
 * A service's index in the virtual IP ranges. It outlives the service, so that no other service
 * gets it within a day.
 */
export interface Allocation {
  readonly service: string;
  readonly index: number;
  readonly freedAtMs?: number;
  /** The discovery source of the service. */
  readonly source?: string;
  /** See Reservation. */
  readonly encryptedPorts?: readonly number[];
}

/** A store retains the resources of this many changes for `meshctl resource undo`, at up to 64 KB each. */
export const UNDO_CHANGES_MAX = 1_000;

/** An encrypted secret, such as a gateway's key. The store cannot read it: see keys/secret-cipher.ts. */
export interface SealedSecret {
  readonly name: string;
  readonly sealed: string;
}

/** A consistent view of one version. An absent table is empty. */
export type MeshState = Position &
  Pick<Tables, "resources" | "hosts" | "allocations" | "discovered" | "secrets"> &
  Partial<Omit<Tables, AccessTable | "uptime">>;

/** The rows that a commit can change, besides resources. */
export type MeshRows = TableChanges<
  Exclude<Table, AccessTable | "resources" | "uptime" | "requirements">
>;

export type DiscoveredChange = Required<TableChanges<"discovered">> & TableChanges<"tasks">;

export interface Commit extends MeshRows {
  /** The version the change was computed from. */
  readonly expectVersion: number;
  readonly put: readonly ResourceDocument[];
  readonly remove: readonly ResourceKey[];
  readonly user: string;
  readonly actions: readonly string[];
  readonly atMs: number;
  /** The author is no admin. Such records have their own log, so that they evict no admin's. */
  readonly isByWriter?: boolean | undefined;
  /**
   * Undo data; see registry/changes/undo-log.ts. It is stored separately, so that reading the audit
   * log does not load it.
   */
  readonly sealedEdits?: string | undefined;
}

export type EditsRewrite = (version: number, sealedEdits: string) => string;

export interface TokenUse {
  readonly secretSha256: string;
  /** The host that presents the token. It must match the token's host. */
  readonly host: string;
  readonly atMs: number;
  /** The request's source address. It becomes the host's address if the token specifies none. */
  readonly observedAddress: string | undefined;
  /** Hex hash of the certificate request. Absent: this use cannot be retried. */
  readonly requestSha256?: string;
  /** See HostRecord. */
  readonly joinKey?: string;
  /** For the revocation of a group member that this host replaces. Default: 0. */
  readonly renewableMs?: number;
  /** Present if `secretSha256` is the key of a rule. */
  readonly attestation?: Attestation | undefined;
}

export type TokenRefusal =
  | "token_unknown"
  | "token_used"
  | "token_expired"
  | "token_wrong_host"
  | "name_taken"
  | "group_full"
  | "challenge_used"
  | "machine_joined"
  | "machine_renamed"
  | "machine_blocked";

export type JoinVerdict = Result<HostRecord, TokenRefusal>;

/**
 * The store is unreachable, or its data cannot be trusted. Reads may continue from memory; no write
 * is partially applied.
 */
export class StoreUnavailable extends Error {
  /** A hint for the operator. */
  readonly hint: string;

  constructor(message: string, hint: string, cause?: unknown) {
    super(message, { cause });
    this.hint = hint;
  }
}

/** The store's content is current, but its disk accepts no write. */
export class StoreDiskFault extends StoreUnavailable {}

/** `rollouts`: Rollout counts. `servers`: the URLs of each server. */
export type ExchangeTopic = "rollouts" | "servers";

/** Writes, and reads of data that is not in memory, reject with StoreUnavailable. */
export interface Store {
  readonly modules: ModuleStore;
  readonly quotas: QuotaStore;
  position(): Promise<Position>;
  /** Like position(), but first updates this server's replica. Rejects after a rollback. */
  confirmedPosition(): Promise<Position>;
  state(): Promise<MeshState>;
  /** The rows of all tables, for a backup or a migration. */
  rows(): readonly RowChange[];
  /**
   * Records evidence that the store once held this position. While the store is older, it rejects
   * all writes (rollback.ts). Never rejects.
   */
  expectAtLeast(position: Position): Promise<void>;
  /** The error of every write while the store is known to be rolled back. Undefined: it is not. */
  readonly rollback: StoreUnavailable | undefined;
  /** Durable once it resolves: the change survives kill -9 and power loss. */
  commit(change: Commit): Promise<Result<Position, "conflict">>;

  /** If the audit line `action` is given, the write creates a version. `check` throws to cancel it. */
  addToken(
    token: TokenRecord,
    action?: string,
    check?: (access: OperatorAccess) => void,
  ): Promise<void>;
  /** The token in any state, from this server's own data. It makes no request to Consul. */
  token(secretSha256: string): Promise<TokenRecord | undefined>;
  /**
   * The result that useTokens() would give now, without changing anything. The lookup is by the
   * SHA-256 of 256 random bits, so its timing leaks only a hash that an attacker cannot target.
   */
  checkToken(use: TokenUse): Promise<Result<HostRecord, TokenRefusal>>;
  /**
   * Marks each token as used and writes its host's record, in order, in one transaction and one
   * version. Exactly one caller succeeds, and may retry its request. A group token stays usable; the
   * same transaction checks that the name is free and the group is not full. A version has one audit
   * author, so the tokens should have the same creator.
   */
  useTokens(uses: readonly TokenUse[]): Promise<readonly JoinVerdict[]>;
  host(name: string): Promise<HostRecord | undefined>;
  /** Ignores the record of an earlier epoch, because the servers may have run after its backup. */
  uptime(): UptimeRecord | undefined;
  /** Creates no version. `compute` is called again if another server writes first. */
  changeUptime(compute: UptimeChange): Promise<void>;

  operators(): Promise<readonly OperatorRecord[]>;
  access(): Promise<Access>;
  secret(name: string): Promise<SealedSecret | undefined>;
  /**
   * `compute` receives the data at the time of the write, and is called again if another server
   * commits first.
   */
  changeAccess<E extends string>(
    compute: (access: Access) => Result<AccessChange, E>,
  ): Promise<Result<AccessChange, E>>;
  /** The newest records that match, newest first. */
  audit(countMax: number, search?: AuditSearch): Promise<readonly LoggedRecord[]>;
  /** The retained records of the `versionsMax` versions after `version`, oldest first. */
  auditAfter(
    version: number,
    versionsMax: number,
    detail?: AuditDetail,
  ): Promise<readonly LoggedRecord[]>;
  /** Appends records durably, and creates no version. After a rejection, they may be stored. */
  appendAudit(append: AuditAppend): Promise<void>;
  readonly auditSegments: AuditSegments;
  /**
   * Commit.sealedEdits of that version. Undefined: it had none, or UNDO_CHANGES_MAX later commits
   * have displaced it.
   */
  sealedEdits(version: number): Promise<string | undefined>;
  /** The versions that have sealedEdits(). */
  undoVersions(): Promise<readonly number[]>;
  /** Replaces each retained Commit.sealedEdits. After a rejection, some may be replaced. */
  rewriteSealedEdits(rewrite: EditsRewrite): Promise<void>;
  /** Calls `listener` after another server's write is visible in state(). */
  onForeignWrite(listener: () => void): void;
  /**
   * Publishes `text` to the other servers on this store, replacing the previous one, and returns
   * theirs. A text disappears soon after its server stops. Each topic has its own texts.
   */
  exchange(text: string, topic?: ExchangeTopic): Promise<readonly string[]>;
  close(): Promise<void>;
}

/** The stored resources, and those of a staged change, which agents may already run. */
export const documentsInUse = ({ resources, staged = [] }: MeshState): ResourceDocument[] => [
  ...resources.map(({ document }) => document),
  ...staged.flatMap(({ put }) => put),
];

export const keyOf = (document: ResourceDocument): ResourceKey => ({
  apiVersion: document.apiVersion,
  kind: document.kind,
  namespace: document.metadata.namespace,
  name: document.metadata.name,
});

/**
 * A resource's identity, without the API version: `networking.istio.io/v1` and `v1beta1` of one
 * kind and name are the same resource.
 */
export const keyText = ({ apiVersion, kind, namespace, name }: ResourceKey): string =>
  `${groupOf(apiVersion)}/${kind}/${namespace}/${name}`;

/** Used and expired tokens are deleted after this long, and then rejected as unknown. */
export const DEAD_TOKEN_RETENTION_MS = 30 * 86_400_000;

/**
 * The maximum clock skew between a mesh's servers. Together with the backdating of certificates it
 * stays below CLOCK_OFF_MS.
 */
export const SERVER_SKEW_MAX_MS = 20_000;

/**
 * A previous machine with this name may hold a very recent certificate from a server whose clock is
 * ahead. So membership starts later than any of those, and the new member's certificates are dated
 * accordingly (registry/ca/issuer.ts).
 */
export const memberSince = (joinedAtMs: number): number => joinedAtMs + SERVER_SKEW_MAX_MS;

/**
 * The response to a join may get lost. For this long after its use, the token accepts the same
 * certificate request again. The response is useless without the private key.
 */
export const REPEAT_MAX_MS = 3_600_000;

/** False for a host that has since been removed, or has joined with another token. */
const isRepeat = (
  { usedAtMs = 0, requestSha256 }: TokenRecord,
  use: TokenUse,
  before: HostRecord | undefined,
): before is HostRecord =>
  requestSha256 !== undefined &&
  requestSha256 === use.requestSha256 &&
  use.atMs - usedAtMs < REPEAT_MAX_MS &&
  before?.joinedAtMs === usedAtMs;

/**
 * Length of the hash prefix that is a token's id in `meshctl host token list`. It reveals nothing about
 * the secret.
 */
export const TOKEN_ID_CHARS = 12;
/** Hex digits of a membership id: 80 bits. */
const MEMBERSHIP_CHARS = 20;

/**
 * The host record that using a token creates, or the reason for rejection. `holder` is the host
 * that has the name now. A retried request returns `holder` itself, and the store then writes
 * nothing. `sizeOf` counts a group's members.
 */
export function hostOfUse(
  token: TokenRecord | undefined,
  use: TokenUse,
  holder: HostRecord | undefined,
  sizeOf: (group: string) => number,
): Result<HostRecord, TokenRefusal> {
  const ruleCreatedAtMs = token?.rule && token.createdAtMs;
  if (token === undefined || ruleCreatedAtMs !== use.attestation?.ruleCreatedAtMs)
    return err("token_unknown");
  if (token.group !== undefined) return hostOfGroupUse(token, token.group, use, holder, sizeOf);
  // A group member chose its own name. Its certificates must not gain the grants of a token for
  // that name.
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
  // Existing grants and pinned addresses are retained, so a token for one more account takes
  // nothing away.
  const stated = before?.areAddressesPinned === true ? before.addresses : [];
  const addresses = token.addresses.length > 0 ? token.addresses : stated;
  return ok({
    name: token.host,
    serviceAccounts: [...new Set([...(before?.serviceAccounts ?? []), ...token.serviceAccounts])],
    addresses: addresses.length > 0 ? addresses : observed,
    areAddressesPinned: addresses.length > 0,
    joinedAtMs: use.atMs,
    ...settingsOf(token, before),
    ...(use.joinKey === undefined ? {} : { joinKey: use.joinKey }),
    memberSinceMs: before?.memberSinceMs ?? memberSince(use.atMs),
    ...retainedAtRejoin(before),
    ...(before?.minIssuedAtMs === undefined
      ? {}
      : { minIssuedAtMs: Math.min(before.minIssuedAtMs, use.atMs) }),
  });
}

const retainedAtRejoin = (before: HostRecord | undefined) => ({
  ...(before?.drained && { drained: before.drained }),
  ...(before?.claims && { claims: before.claims }),
  ...(before?.grantGenerations && { grantGenerations: before.grantGenerations }),
  ...(before?.withdrawnAtMs && { withdrawnAtMs: before.withdrawnAtMs }),
  ...(before?.delegatedAccounts && { delegatedAccounts: before.delegatedAccounts }),
});

/**
 * A group token only creates hosts. It never replaces one, not even an unreachable member of its
 * own group. A rule replaces only the host of the same machine; see machines.ts.
 */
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
  const machine = use.attestation?.machine;
  const isSameRequest =
    !machine && holder?.group?.tokenId === tokenId && holder.group.membership === membership;
  if (isSameRequest && use.atMs - holder.joinedAtMs < REPEAT_MAX_MS) return ok(holder);
  if (use.atMs >= token.expiresAtMs) return err("token_expired");
  if (holder !== undefined && (!machine || holder.group?.machine !== machine))
    return err("name_taken");
  if (holder?.group?.name !== name && sizeOf(name) >= hostsMax) return err("group_full");
  return ok({
    name: use.host,
    serviceAccounts: token.serviceAccounts,
    addresses: use.observedAddress === undefined ? [] : [use.observedAddress],
    areAddressesPinned: false,
    joinedAtMs: use.atMs,
    memberSinceMs: memberSince(use.atMs),
    ...settingsOf(token, undefined),
    ...(use.joinKey === undefined ? {} : { joinKey: use.joinKey }),
    group: {
      name,
      tokenId,
      membership,
      ...(machine && token.rule && { rule: token.rule.name, machine }),
    },
  });
}

/** The token's settings win. The host retains those that the token does not set. */
function settingsOf(token: HostSettings, before: HostSettings | undefined): HostSettings {
  const labels = { ...before?.labels, ...token.labels };
  const removeAfterMs = token.removeAfterMs ?? before?.removeAfterMs;
  return {
    ...(Object.keys(labels).length === 0 ? {} : { labels }),
    ...(removeAfterMs === undefined ? {} : { removeAfterMs }),
  };
}

/** The audit line of a join. */
export function joinLine({ name, group }: HostRecord, attestation?: Attestation): string {
  if (group === undefined) return `${AUDIT_PREFIX.joinHost}${name}`;
  const means = attestation
    ? `by rule ${group.rule} as machine ${attestation.machine}: ${attestation.evidence}`
    : `with token ${group.tokenId}`;
  return `${AUDIT_PREFIX.joinHost}${name}${AUDIT_INFIX.group}${group.name} ${means}`;
}
