// Request and response types of the config server's operator API: JSON over HTTPS with
// `Authorization: Bearer OPERATOR_TOKEN`. Every response other than 2xx carries an ApiError
// (agent/api/session/session.ts).

import type { GatewayApiStatus } from "#agent/api/gateway-api/status.ts";
import type { SessionStatus } from "#agent/api/messages/session-status.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { CaWarning } from "#agent/api/session/session.ts";
import type { StagedView } from "#agent/api/staging/staged-change.ts";
import type { Problem } from "#agent/base/result.ts";
import type { LoggedRecord } from "./audit.ts";
import type { MeshNotice, MeshProblem } from "./mesh-problem.ts";
import type { Prediction } from "./prediction.ts";
import type { Role } from "./roles.ts";
import type { ServerRollback } from "./servers.ts";

export const OPERATOR_BODY_BYTES_MAX = 33_554_432;

/**
 * POST /v1/apply, which is atomic. ?dryRun=1 reports the result without storing. 409
 * `agents_cannot_run` lists the hosts and the fields that they cannot enforce. ?force=1 stores the
 * change anyway. DELETE /v1/resources/:apiVersion/:kind/:namespace/:name is short for one `delete`.
 */
export interface ApplyRequest {
  readonly documents: readonly ResourceDocument[];
  /** Resources to delete. 404 `not_found` if one is not stored, unless `ignoresNotFound` is set. */
  readonly delete?:
    | readonly Readonly<Record<"apiVersion" | "kind" | "namespace" | "name", string>>[]
    | undefined;
  readonly ignoresNotFound?: boolean | undefined;
  /** Absent: each resource stays in its set. */
  readonly applySet?: ApplySetRequest | undefined;
}
export interface ApplySetRequest {
  /** The documents become members of this set. */
  readonly name: string;
  /** Deletes the other members. */
  readonly prunes?: boolean | undefined;
  /** Takes over members of other sets, which are otherwise errors. */
  readonly forcesConflicts?: boolean | undefined;
}
/** A workload whose clients an ALLOW policy restricts before the change, and none after it. */
export interface OpenedWorkload {
  /** `NAMESPACE/NAME` */
  readonly workload: string;
  /** The ports of the app, or of the gateway. */
  readonly ports: readonly number[];
  /** The ports leave the mesh, because the change deletes them or their Workload. */
  readonly isUndeclared: boolean;
}
export interface LostProtection {
  /** Such as `port 5432 of workload default/db`. */
  readonly subject: string;
  /** Such as `STRICT mTLS`. */
  readonly protection: string;
}
export interface ApplyResponse {
  readonly epoch: number;
  /** Agents that ack this version run it. Unchanged if nothing changed. */
  readonly version: number;
  readonly results: readonly AppliedResource[];
  /** Present if the change is staged. `results` then take effect only if it is committed. */
  readonly staged?: StagedView | undefined;
  readonly warnings: readonly Problem[];
  /** Only with ?dryRun=1 or ?planId=. Absent: none. */
  readonly opened?: readonly OpenedWorkload[];
  /** The other losses of protection. Present under the same conditions as `opened`. */
  readonly weakened?: readonly LostProtection[];
  /** The protections that the change leaves without effect. Absent: none. */
  readonly ineffective?: readonly { readonly place: string; readonly message: string }[];
  /**
   * Only in a dry run: a digest of the deleted resources and of these three lists. A request with ?planId=
   * fails with 409 `plan_changed` if its own digest differs.
   */
  readonly planId?: string;
  /** Only for a dry run that changes something. */
  readonly prediction?: Prediction | undefined;
  /** Only for a dry run without ?now=1: live calls get new settings, so the change needs stages. */
  readonly isStaged?: boolean | undefined;
  /** Likewise: one sentence for each new setting for which no stage can get evidence. */
  readonly unverifiable?: readonly string[] | undefined;
}
export interface AppliedResource {
  /** See refOf in agent/api/resource.ts: `GROUP/KIND/NAMESPACE/NAME`. */
  readonly ref: string;
  readonly change: "created" | "configured" | "unchanged" | "deleted";
}

/**
 * POST /v1/validate. Validates like apply and compiles as agents would, but compares and stores
 * nothing.
 */
export interface ValidateResponse {
  readonly problems: readonly Problem[];
}

/** GET /v1/resources?kind=&namespace=&name= */
export interface ListResponse {
  readonly version: number;
  readonly resources: readonly ResourceDocument[];
  /** With `?status=1`: the status of each Gateway API resource that has one, by refOf(). */
  readonly statuses?: Readonly<Record<string, GatewayApiStatus>>;
}

/** DELETE /v1/hosts/:name; 404 `not_found` if there is no such host. */
export interface RemoveHostResponse {
  /** Id of the group token with which the host joined. Absent: it had none, or that token admits no more hosts. */
  readonly validGroupToken?: string;
  /** The id of its machine, if a join rule admitted it. */
  readonly machine?: string;
  readonly epoch: number;
  readonly version: number;
}

/** GET /v1/grants: the service accounts granted to each joined host. */
export interface GrantsResponse {
  readonly hosts: readonly GrantView[];
}
export interface GrantView {
  readonly host: string;
  /** `NAMESPACE/ACCOUNT`, sorted. */
  readonly serviceAccounts: readonly string[];
}
export interface GrantResponse extends GrantView {
  readonly isChanged: boolean;
}

export interface TokenGroup {
  /** Tokens with the same group name share one member count, so a token can be rotated. */
  readonly name: string;
  /** The token admits no host while the group has this many members. */
  readonly hostsMax: number;
  /** Address blocks from which hosts may join. Absent: any address. */
  readonly from?: readonly string[] | undefined;
}
export interface TokenResponse {
  /** Returned once. Only its hash is stored. */
  readonly token: string;
}

/** GET /v1/tokens: the tokens that are still usable. */
export interface TokensResponse {
  readonly tokens: readonly TokenView[];
}
export interface TokenView {
  /** For DELETE /v1/tokens/:id; not secret. */
  readonly id: string;
  readonly host: string;
  readonly serviceAccounts: readonly string[];
  readonly createdBy: string;
  readonly createdAtMs: number;
  readonly expiresAtMs: number;
  readonly labels?: { readonly [name: string]: string };
  readonly removeAfterMs?: number;
  /** `hosts`: the group's current number of members. */
  readonly group?: TokenGroup & { readonly hosts: number };
}

/**
 * DELETE /v1/tokens/:id. With ?removeHosts=1 it also removes the hosts that joined with the group token,
 * even if the token is no longer valid.
 */
export interface RevokeTokenResponse {
  /** Hosts that joined with the group token and are still members. Absent from servers without group tokens. */
  readonly remaining?: readonly string[];
  readonly removed?: readonly string[];
}

/** GET /v1/hosts */
export interface HostsResponse {
  readonly hosts: readonly HostView[];
}
export interface HostView {
  readonly name: string;
  /** `*` for the whole host, and `NAMESPACE/NAME` for each drained Workload. Absent: none. */
  readonly drained?: readonly string[] | undefined;
  /** The proven addresses besides the primary one. Members also require mTLS at those no longer held. */
  readonly otherAddresses?: readonly { readonly address: string; readonly isHeld: boolean }[];
  readonly labels: { readonly [name: string]: string };
  /** `NAMESPACE/NAME` of the Workloads that name or select the host. */
  readonly workloads: readonly string[];
  readonly group?: {
    readonly name: string;
    readonly tokenId: string;
    /** The join rule that admitted it, and the id of its machine. Absent: it had a token. */
    readonly rule?: string | undefined;
    readonly machine?: string | undefined;
  };
  /** Absent: the server never removes the host. */
  readonly removeAfterMs?: number;
  /**
   * How long the host has been disconnected, as seen by this server. Only for hosts with
   * `removeAfterMs`.
   */
  readonly disconnectedMs?: number;
}

/** GET /v1/hosts/:name/last-endpoints. */
export interface LastEndpointsResponse {
  /** The service ports, subsets and gateways that have no healthy endpoint besides the selected ones. */
  readonly clusters: readonly string[];
  /** See DrainResponse. */
  readonly uncheckedClients: readonly string[];
}

/** POST /v1/hosts/:name/drain and /undrain. */
export interface DrainResponse {
  readonly epoch: number;
  readonly version: number;
  readonly isChanged: boolean;
  /** See HostView. */
  readonly drained: readonly string[];
  /** The client hosts that did not reply to the check. If a config server did not, one phrase stands for the unknown clients. */
  readonly uncheckedClients: readonly string[];
}

export interface HostSettingsResponse {
  readonly host: HostView;
  /** `NAMESPACE/NAME` of the Workloads that the host gains and loses. */
  readonly gained: readonly string[];
  readonly lost: readonly string[];
}

/**
 * DELETE /v1/overdue-hosts: removes all hosts that have been disconnected for their removal time,
 * even while removals are paused.
 */
export interface PruneResponse {
  readonly removed: readonly string[];
}

/** Letters, digits, `.`, `_`, `-` and `@`. */
export const isOperatorName = (text: string): boolean =>
  /^[A-Za-z0-9][A-Za-z0-9._@-]{0,63}$/.test(text);

/** GET /v1/operators */
export interface OperatorsResponse {
  readonly operators: readonly OperatorView[];
}
export interface OperatorView {
  readonly name: string;
  readonly roles: readonly Role[];
  readonly createdAtMs: number;
  /** Absent: the server itself. */
  readonly createdBy?: string;
  readonly expiresAtMs: number;
}

export interface OperatorResponse extends RevokedGroupTokens {
  /** Ids of the group tokens that the operator created before, and that stay valid. Absent: none. */
  readonly remainingGroupTokens?: readonly string[];
  /** Returned once. Only its hash is stored. */
  readonly token: string;
  readonly expiresAtMs: number;
  readonly roles: readonly Role[];
}

/** Part of every response to a change that can revoke an operator's join tokens. */
export interface RevokedGroupTokens {
  /** Names of the groups that lost a token. Absent: none. */
  readonly groupsThatLostTokens?: readonly string[];
  /** Names of the join rules that ended with their author. Absent: none. */
  readonly removedRules?: readonly string[];
}

/** PUT /v1/operators/:name/roles, as both request and response. */
export interface RolesResponse extends RevokedGroupTokens {
  readonly roles: readonly Role[];
}

export interface ExtendResponse {
  readonly expiresAtMs: number;
}

/** DELETE /v1/operators/:name */
export interface RevokeResponse extends RevokedGroupTokens {
  /** Hosts whose unused join tokens were revoked with the operator. */
  readonly uninvited: readonly string[];
  /** Operators that the revoked operator created. */
  readonly made: readonly string[];
  /** Number of remaining operators with a valid token and write access. */
  readonly left: number;
}

/** GET /v1/audit, newest first; see AuditFilter. */
export interface AuditResponse {
  readonly records: readonly LoggedRecord[];
}

/**
 * Response header for an operator whose token expires soon: `NAME TIME`, with the time in ISO 8601.
 */
export const EXPIRES_FIELD = "ironmesh-operator-expires";

/**
 * STATE_DIR/local-access.json of a running server. It lets root on that machine manage operators
 * without an operator token.
 */
export const LOCAL_ACCESS_FILE = "local-access.json";
/** The server writes this file once it has opened a store, so it shows that there was a mesh. */
export const CA_HASH_FILE = "ca-sha256";
export interface LocalAccess {
  /** https URL. */
  readonly server: string;
  readonly caPem: string;
  /** Valid until the server stops. */
  readonly token: string;
}

/** GET /v1/status */
export interface MeshStatus {
  readonly epoch: number;
  readonly version: number;
  /** Errors first. Empty if the mesh needs no attention. */
  readonly problems: readonly MeshProblem[];
  /** Absent: none. */
  readonly notices?: readonly MeshNotice[];
  readonly hosts: readonly HostStatus[];
  /**
   * A sentence for each config server whose sessions are not included. A host that appears
   * disconnected may then be connected. Absent: none.
   */
  readonly missing?: readonly string[];
  /** Absent: the responding server's release created the mesh. */
  readonly rollback?: ServerRollback;
  /** Why the responding server rejects all changes. Absent: it accepts them. */
  readonly storeFailure?: { readonly message: string; readonly hint: string };
  /**
   * Warnings about group tokens, host selectors and paused removals that need an operator's
   * attention. Absent: none.
   */
  readonly groupWarnings?: readonly string[];
  /** Absent: none. */
  readonly caWarnings?: readonly CaWarning[];
  /**
   * The first certificate to expire if all servers stopped now, of a connected `host NAME` or an ACME
   * `secret NAME`. Absent: there is none.
   */
  readonly withoutServer?: { readonly untilMs: number; readonly place: string };
  /** Gateway certificates that expire soon or have expired, earliest first. Absent: none. */
  readonly credentialsEnding?: readonly {
    readonly name: string;
    readonly notAfterMs: number;
    /** Its renewal by ACME is overdue. */
    readonly isOrdered?: true;
    /** Why the last order failed. */
    readonly problem?: string | undefined;
  }[];
  /** Sorted by name; absent: none. */
  readonly sources?: readonly SourceStatus[];
  /** Errors for selected tasks that are not protected, and warnings of TaskWorkloads. Absent: none. */
  readonly taskProblems?: readonly Problem[];
  /** One text for each audit sink that the responding server cannot reach. Absent: none. */
  readonly auditFailures?: readonly string[];
}
/** The status of a discovery source, as seen by the responding server. */
export interface SourceStatus {
  readonly name: string;
  /** Absent in state `unconfigured`. */
  readonly type?: string;
  /**
   * In every state but `synced`, the mesh uses the last stored data. `unconfigured`: the source
   * has stored data but is not configured on this server.
   */
  readonly state: "starting" | "synced" | "unreachable" | "unconfigured";
  /** Wall time at which the state began. */
  readonly sinceMs?: number;
  readonly problem?: string;
  readonly hint?: string;
  /** Counts of the source's stored data. */
  readonly services: number;
  readonly endpoints: number;
  readonly tasks: number;
  /** The items that were skipped, with the reasons. */
  readonly notes: readonly string[];
}
export interface HostStatus extends SessionStatus {
  readonly name: string;
  /** See HostView. */
  readonly drained?: readonly string[] | undefined;
  readonly address: string | undefined;
  readonly isConnected: boolean;
  /**
   * The host's clock skew against the majority of the mesh. Set only if the host gets no traffic
   * because of it.
   */
  readonly clockAheadMs?: number | undefined;
}

/** POST /v1/login: checks that the token belongs to an operator. */
export interface LoginResponse {
  readonly operator: string;
  readonly roles: readonly Role[];
  /** Absent: the access does not expire. */
  readonly expiresAtMs?: number | undefined;
  /** For an OpenID Connect login, the user's subjects that bindings can match (oidc.ts). */
  readonly subjects?: readonly string[];
}
