// Client for the config server's operator API (agent/api/operator/operator-api.ts). Every failure
// includes a remedy.

import type { TLSSocket } from "node:tls";
import type {
  RolloutRequest,
  RolloutStatus,
  RolloutsResponse,
} from "#agent/api/ironmesh/rollout-status.ts";
import type {
  AuditFilter,
  AuditLogName,
  AuditPage,
  AuditRecord,
} from "#agent/api/operator/audit.ts";
import type { ChangeAction } from "#agent/api/operator/change-phases.ts";
import type {
  Binding,
  EndSessionsResponse,
  FinishRequest,
  FinishResponse,
  ProviderRequest,
  ProviderView,
  SessionsResponse,
  StartRequest,
  StartResponse,
} from "#agent/api/operator/oidc.ts";
import {
  type ApplyRequest,
  type ApplyResponse,
  type AuditResponse,
  type ExtendRequest,
  type ExtendResponse,
  type GrantRequest,
  type GrantResponse,
  type GrantsResponse,
  type HostSettingsRequest,
  type HostSettingsResponse,
  type HostsResponse,
  isOperatorName,
  type ListResponse,
  type LoginResponse,
  type MeshStatus,
  type OperatorRequest,
  type OperatorResponse,
  type OperatorsResponse,
  type PruneResponse,
  type RemoveHostResponse,
  type RevokeResponse,
  type RevokeTokenResponse,
  type RolesResponse,
  type TokenRequest,
  type TokenResponse,
  type TokensResponse,
  type ValidateResponse,
} from "#agent/api/operator/operator-api.ts";
import type { PolicySuggestion } from "#agent/api/operator/policy-suggestion.ts";
import type { ProposalView } from "#agent/api/operator/proposal.ts";
import type { QuotasQuery, QuotasResponse } from "#agent/api/operator/quotas.ts";
import {
  BACKUP_BYTES_MAX,
  BACKUP_PATH,
  type ConfirmRequest,
  RESTORE_PATH,
  RESTORE_PENDING,
  type RestoreReview,
} from "#agent/api/operator/restore.ts";
import type { Role } from "#agent/api/operator/roles.ts";
import {
  ROTATION_PATH,
  type RotationRequest,
  type RotationStatus,
} from "#agent/api/operator/rotation.ts";
import { SERVERS_PATH, type ServersResponse } from "#agent/api/operator/servers.ts";
import { problemText } from "#agent/api/problem-text.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type {
  JwtRotationRequest,
  JwtRotationResponse,
  SPIFFE_PATHS,
} from "#agent/api/security/svid.ts";
import type { StepRequest, StepsResponse, StepView } from "#agent/api/session/adoption.ts";
import type { BreakdownView } from "#agent/api/session/breakdown.ts";
import type {
  CredentialRequest,
  CredentialResponse,
  CredentialsResponse,
  OrderRequest,
} from "#agent/api/session/credentials.ts";
import type { DecisionResponse } from "#agent/api/session/decisions.ts";
import type { GraphView } from "#agent/api/session/edges.ts";
import type { ExplainQuery, ExplainResponse } from "#agent/api/session/explain.ts";
import type { MembersResponse } from "#agent/api/session/gossip.ts";
import type { Confirmations, RevocationsResponse } from "#agent/api/session/revocations.ts";
import { isUrlList } from "#agent/api/session/server-list.ts";
import type { ApiError } from "#agent/api/session/session.ts";
import type { TappedCalls, TapRequest, TapResponse } from "#agent/api/session/taps.ts";
import type {
  HostTraffic,
  HostTrafficRequest,
  UpgradesRequest,
  UpgradesResponse,
} from "#agent/api/session/upgrades.ts";
import {
  STAGES_PATH,
  type StagedChanges,
  type StagedView,
} from "#agent/api/staging/staged-change.ts";
import { messageOf } from "#agent/base/errors.ts";
import type { Problem } from "#agent/base/result.ts";
import { httpRequest } from "#agent/io/http-client.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import type { Context } from "./contexts.ts";
import { exchange, type HttpResponse } from "./exchange.ts";
import { dialServer, parseServerUrl } from "./server-connection.ts";

const RESPONSE_TIMEOUT_MS = 60_000;
const FALLBACK_TIMEOUT_MS = 3_000;
const BACKUP_TIMEOUT_MS = 600_000;

/** The server rejected the request with an ApiError. */
export class Refusal extends CommandFailure {
  readonly code: string;
  readonly #error: ApiError["error"];

  constructor(error: ApiError["error"]) {
    const { code, message, hint, problems = [] } = error;
    const lines = [message, ...problems.map((p) => `  ${problemText(p)}`)];
    super(lines.join("\n"), hint ?? nextFor(code));
    this.code = code;
    this.#error = error;
  }

  /** Returns a copy whose problems have their file and line. */
  located(locate: (problem: Problem) => Problem): Refusal {
    const { problems = [] } = this.#error;
    return new Refusal({ ...this.#error, problems: problems.map(locate) });
  }
}

const nextFor = (code: string): string | undefined =>
  code === "unauthorized"
    ? "run `meshctl auth login` again with a valid operator token"
    : undefined;

export interface ResourceFilter {
  readonly kind?: string;
  readonly namespace?: string;
  readonly name?: string;
  /** Also requests ListResponse.statuses. */
  readonly status?: "1";
}

export class ServerClient {
  /** Called after each response with the URL that sent it, and with the servers that it lists. */
  onServers: ((url: URL, servers: readonly string[]) => void) | undefined;
  /** URLs to try if the server cannot be reached. Later requests stay with the one that responds. */
  fallbacks: readonly string[] = [];
  #url: URL;
  #context: Context;
  readonly #timeoutMs: number | undefined;
  #warn: ((text: string) => void) | undefined;

  /**
   * `warn` is called once if the operator's token expires soon. `timeoutMs` applies to the
   * handshake, and again to the response.
   */
  constructor(context: Context, warn?: (text: string) => void, timeoutMs?: number) {
    this.#timeoutMs = timeoutMs;
    this.#url = parseServerUrl(context.server);
    this.#context = context;
    this.#warn = warn;
  }

  get server(): string {
    return this.#url.host;
  }

  /** The unencrypted archive. This and the next two methods need local access. */
  async backup(): Promise<Uint8Array> {
    const connection = await this.#dial();
    const headers = { host: this.#url.host, authorization: `Bearer ${this.#context.token}` };
    const { status, body } = await httpRequest(
      { peer: { connection }, method: "POST", path: BACKUP_PATH, headers, body: "" },
      { timeoutMs: BACKUP_TIMEOUT_MS, bytesMax: BACKUP_BYTES_MAX },
    ).finally(() => connection.destroy());
    return status === 200
      ? body
      : parseResponse({ status, body: String(body) }, `POST ${BACKUP_PATH}`);
  }

  restoreReview(): Promise<RestoreReview> {
    return this.#call("GET", RESTORE_PATH);
  }

  confirmRestore(request: ConfirmRequest): Promise<RestoreReview> {
    return this.#call("POST", RESTORE_PATH, request);
  }

  login(): Promise<LoginResponse> {
    return this.#call("POST", "/v1/login", {});
  }

  apply(body: ApplyRequest, how: ApplyOptions = {}): Promise<ApplyResponse> {
    return this.#call("POST", `/v1/apply${applyQuery(how)}`, body);
  }

  undo(id: string, how: ApplyOptions): Promise<ApplyResponse> {
    return this.#call("POST", `/v1/changes/${encodeURIComponent(id)}/undo${applyQuery(how)}`, {});
  }

  validate(documents: readonly ResourceDocument[]): Promise<ValidateResponse> {
    const body: ApplyRequest = { documents };
    return this.#call("POST", "/v1/validate", body);
  }

  list(filter: ResourceFilter): Promise<ListResponse> {
    const query = new URLSearchParams({ ...filter }).toString();
    return this.#call("GET", `/v1/resources${query && `?${query}`}`);
  }

  stages(): Promise<StagedChanges> {
    return this.#call("GET", STAGES_PATH);
  }

  decideStage(id: string, action: ChangeAction): Promise<StagedView> {
    return this.#call("POST", `${STAGES_PATH}/${encodeURIComponent(id)}`, { action });
  }

  createToken(request: TokenRequest): Promise<TokenResponse> {
    return this.#call("POST", "/v1/tokens", request);
  }

  joinTokens(): Promise<TokensResponse> {
    return this.#call("GET", "/v1/tokens");
  }

  revokeJoinToken(id: string, removesHosts = false): Promise<RevokeTokenResponse> {
    return this.#call(
      "DELETE",
      `/v1/tokens/${encodeURIComponent(id)}${removesHosts ? "?removeHosts=1" : ""}`,
    );
  }

  hosts(): Promise<HostsResponse> {
    return this.#call("GET", "/v1/hosts");
  }

  configureHost(host: string, request: HostSettingsRequest): Promise<HostSettingsResponse> {
    return this.#call("POST", `/v1/hosts/${encodeURIComponent(host)}/settings`, request);
  }

  forgetAddress(address: string): Promise<unknown> {
    return this.#call("DELETE", `/v1/host-addresses/${encodeURIComponent(address)}`);
  }

  pruneHosts(): Promise<PruneResponse> {
    return this.#call("DELETE", "/v1/overdue-hosts");
  }

  grants(): Promise<GrantsResponse> {
    return this.#call("GET", "/v1/grants");
  }

  changeGrant(host: string, request: GrantRequest): Promise<GrantResponse> {
    return this.#call("POST", `/v1/hosts/${encodeURIComponent(host)}/grants`, request);
  }

  credentials(): Promise<CredentialsResponse> {
    return this.#call("GET", "/v1/secrets");
  }

  putCredential(name: string, request: CredentialRequest): Promise<CredentialResponse> {
    return this.#call("PUT", `/v1/secrets/${encodeURIComponent(name)}`, request);
  }

  orderCredential(name: string, request: OrderRequest): Promise<CredentialResponse> {
    return this.#call("POST", `/v1/secrets/${encodeURIComponent(name)}/order`, request);
  }

  deleteCredential(name: string): Promise<unknown> {
    return this.#call("DELETE", `/v1/secrets/${encodeURIComponent(name)}`);
  }

  operators(): Promise<OperatorsResponse> {
    return this.#call("GET", "/v1/operators");
  }

  createOperator(request: OperatorRequest): Promise<OperatorResponse> {
    return this.#call("POST", "/v1/operators", request);
  }

  extendOperator(name: string, ttlSeconds: number): Promise<ExtendResponse> {
    const body: ExtendRequest = { ttlSeconds };
    return this.#call("POST", `/v1/operators/${encodeURIComponent(name)}/extend`, body);
  }

  setRoles(name: string, roles: readonly Role[]): Promise<RolesResponse> {
    return this.#call("PUT", `/v1/operators/${encodeURIComponent(name)}/roles`, { roles });
  }

  revokeOperator(name: string): Promise<RevokeResponse> {
    return this.#call("DELETE", `/v1/operators/${encodeURIComponent(name)}`);
  }

  audit(limit: number, filter: AuditFilter = {}): Promise<AuditResponse> {
    const given = Object.entries({ limit, ...filter }).filter(([, value]) => value !== undefined);
    const query = new URLSearchParams(
      given.map(([name, value]): [string, string] => [name, `${value}`]),
    );
    return this.#call("GET", `/v1/audit?${query}`);
  }

  async auditCheckpoints(): Promise<readonly AuditRecord[]> {
    return (await this.#call<{ records: AuditRecord[] }>("GET", "/v1/audit/checkpoints")).records;
  }

  auditPage(log: AuditLogName, from: number): Promise<AuditPage> {
    return this.#call("GET", `/v1/audit/records?log=${log}&from=${from}`);
  }

  startLogin(request: StartRequest): Promise<StartResponse> {
    return this.#call("POST", "/v1/oidc/start", request);
  }

  finishLogin(request: FinishRequest): Promise<FinishResponse> {
    return this.#call("POST", "/v1/oidc/finish", request);
  }

  logout(): Promise<{ readonly hasEnded: boolean }> {
    return this.#call("POST", "/v1/logout", {});
  }

  spiffeDocument(path: (typeof SPIFFE_PATHS)[keyof typeof SPIFFE_PATHS]): Promise<unknown> {
    return this.#call("GET", path);
  }

  rotateJwtKey(request: JwtRotationRequest): Promise<JwtRotationResponse> {
    return this.#call("POST", "/v1/spiffe/rotate", request);
  }

  provider(): Promise<ProviderView> {
    return this.#call("GET", "/v1/oidc");
  }

  setProvider(request: ProviderRequest): Promise<ProviderView> {
    return this.#call("PUT", "/v1/oidc", request);
  }

  removeProvider(): Promise<unknown> {
    return this.#call("DELETE", "/v1/oidc");
  }

  bind(binding: Binding): Promise<Binding> {
    return this.#call("PUT", "/v1/oidc/bindings", binding);
  }

  sessions(): Promise<SessionsResponse> {
    return this.#call("GET", "/v1/oidc/sessions");
  }

  endSessions(operator: string): Promise<EndSessionsResponse> {
    return this.#call("DELETE", `/v1/oidc/sessions/${encodeURIComponent(operator)}`);
  }

  revocations(): Promise<RevocationsResponse> {
    return this.#call("GET", "/v1/revocations");
  }

  confirmations(): Promise<Confirmations> {
    return this.#call("GET", "/v1/revocations/hosts");
  }

  removeHost(host: string): Promise<RemoveHostResponse> {
    return this.#call("DELETE", `/v1/hosts/${encodeURIComponent(host)}`);
  }

  status(): Promise<MeshStatus> {
    return this.#call("GET", "/v1/status");
  }

  graph(windowSeconds: number, by: "service" | "workload"): Promise<GraphView> {
    return this.#call("GET", `/v1/graph?window=${windowSeconds}&by=${by}`);
  }
  /** `service` is a canonical host. Without it, the result has the versions of all services. */
  breakdown(windowSeconds: number, service = ""): Promise<BreakdownView> {
    return this.#call(
      "GET",
      `/v1/breakdown?window=${windowSeconds}&service=${encodeURIComponent(service)}`,
    );
  }

  rollouts(): Promise<RolloutsResponse> {
    return this.#call("GET", "/v1/rollouts");
  }

  quotas({ limit = "", consumer = "" }: QuotasQuery): Promise<QuotasResponse> {
    return this.#call("GET", `/v1/quotas?${new URLSearchParams({ limit, consumer })}`);
  }

  suggestPolicies(namespace = "", workload = ""): Promise<PolicySuggestion> {
    return this.#call(
      "GET",
      `/v1/policy/suggestion?${new URLSearchParams({ namespace, workload })}`,
    );
  }

  steerRollout(namespace: string, name: string, request: RolloutRequest): Promise<RolloutStatus> {
    const path = [namespace, name].map(encodeURIComponent).join("/");
    return this.#call("POST", `/v1/rollouts/${path}`, request);
  }

  proposal(shared: readonly string[]): Promise<ProposalView> {
    return this.#call("GET", `/v1/adoption/proposal?shared=${encodeURIComponent(shared.join())}`);
  }

  steps(): Promise<StepsResponse> {
    return this.#call("GET", "/v1/adoption/steps");
  }

  startStep(request: StepRequest): Promise<StepView> {
    return this.#call("POST", "/v1/adoption/steps", request);
  }

  decideStep(id: string, action: ChangeAction): Promise<StepView> {
    return this.#call("POST", `/v1/adoption/steps/${encodeURIComponent(id)}`, { action });
  }

  servers(): Promise<ServersResponse> {
    return this.#call("GET", SERVERS_PATH);
  }

  upgrades(): Promise<UpgradesResponse> {
    return this.#call("GET", "/v1/upgrades");
  }

  orderUpgrades(request: UpgradesRequest): Promise<UpgradesResponse> {
    return this.#call("POST", "/v1/upgrades", request);
  }

  hostTraffic(request: HostTrafficRequest): Promise<HostTraffic> {
    return this.#call("POST", "/v1/upgrades/traffic", request);
  }

  startTap(request: TapRequest): Promise<TapResponse> {
    return this.#call("POST", "/v1/taps", request);
  }

  tappedCalls(ticket: string): Promise<TappedCalls> {
    return this.#call("POST", "/v1/taps/calls", { ticket });
  }

  decision(id: string): Promise<DecisionResponse> {
    return this.#call("GET", `/v1/decisions/${encodeURIComponent(id)}`);
  }

  explain(query: ExplainQuery): Promise<ExplainResponse> {
    return this.#call("POST", "/v1/explain", query);
  }

  /** Resolves to the dashboard's URL. Throws a CommandFailure if this server has no dashboard. */
  async dashboard(): Promise<string> {
    const { status, body } = await this.#exchange("GET", "/dashboard/");
    if (status === 200 && body.includes("/dashboard/page.js")) return `https://${this.#url.host}/`;
    throw new CommandFailure(
      `the config server at ${this.#url.host} has no dashboard (it answered ${status})`,
      "is it of this version? compare `meshctl version` on both",
    );
  }

  rotation(request?: RotationRequest): Promise<RotationStatus> {
    return this.#call(request === undefined ? "GET" : "POST", ROTATION_PATH, request);
  }

  members(): Promise<MembersResponse> {
    return this.#call("GET", "/v1/members");
  }

  async #call<T>(method: string, path: string, body?: unknown): Promise<T> {
    const response = await this.#exchange(method, path, body);
    if (isUrlList(response.servers)) this.onServers?.(this.#url, response.servers);
    if (response.isRestorePending) {
      this.#warn?.(`warning: ${RESTORE_PENDING}`);
      this.#warn = undefined;
    }
    if (response.operatorExpires !== undefined) this.#warnOf(response.operatorExpires);
    return parseResponse<T>(response, `${method} ${path}`);
  }

  #warnOf(expires: string): void {
    const [name = "", time = ""] = expires.split(" ");
    if (isOperatorName(name) && Number.isFinite(Date.parse(time)))
      this.#warn?.(
        `warning: the token of operator ${name} ends on ${time.slice(0, 16).replace("T", " ")} UTC: an admin extends it with \`meshctl auth operator extend ${name}\``,
      );
    this.#warn = undefined;
  }

  /** Throws the first failure if the fallbacks fail too. */
  async #dial(): Promise<TLSSocket> {
    const { caPem } = this.#context;
    const others = this.fallbacks.map(parseServerUrl).filter(({ host }) => host !== this.#url.host);
    const onNewRoot = (caPem: string): void => {
      this.#context = { ...this.#context, caPem };
      this.#context.storeRoot?.(caPem);
    };
    let failure: unknown;
    for (const url of [this.#url, ...others])
      try {
        const timeoutMs = this.#timeoutMs ?? (failure ? FALLBACK_TIMEOUT_MS : undefined);
        const socket = await dialServer(url, caPem, { timeoutMs, onNewRoot });
        // A concurrent request may have switched already.
        if (failure && url.host !== this.#url.host)
          this.#warn?.(`warning: ${messageOf(failure)}; using ${url.host}`);
        this.#url = url;
        return socket;
      } catch (error) {
        failure ??= error;
      }
    throw failure;
  }

  /** Repeats a read once if its server is lost meanwhile. A change may have been stored by then. */
  async #exchange(
    method: string,
    path: string,
    body?: unknown,
    mayRetry = method === "GET" && this.fallbacks.length > 1,
  ): Promise<HttpResponse> {
    const socket = await this.#dial();
    const request = {
      method,
      path,
      host: this.#url.host,
      headers: { authorization: `Bearer ${this.#context.token}` },
      ...(body === undefined ? {} : { body: JSON.stringify(body) }),
    };
    return exchange(socket, request, this.#timeoutMs ?? RESPONSE_TIMEOUT_MS).catch(
      (error: unknown) => {
        if (mayRetry) return this.#exchange(method, path, body, false);
        const why = messageOf(error);
        throw new CommandFailure(
          `${method} ${path} at ${this.#url.host}: ${why}`,
          "try again; if it was a change, `meshctl auth audit` shows whether it was stored",
        );
      },
    );
  }
}

export interface ApplyOptions {
  /** See ApplyResponse.planId. */
  readonly planId?: string | undefined;
  readonly isDryRun?: boolean | undefined;
  /** The dry run then waits for no agent. */
  readonly skipsPrediction?: boolean | undefined;
  readonly isForced?: boolean | undefined;
  /** Absent: the MeshConfig decides. */
  readonly isStaged?: boolean | undefined;
  readonly stageMs?: number | undefined;
  /** The operator has accepted the predicted effects. */
  readonly isConfirmed?: boolean | undefined;
}

function applyQuery(how: ApplyOptions): string {
  const { planId, isDryRun, isForced, isStaged, stageMs, isConfirmed } = how;
  const query = [
    ...(isDryRun ? ["dryRun=1"] : []),
    ...(how.skipsPrediction ? ["predict=0"] : []),
    ...(isForced ? ["force=1"] : []),
    ...(isStaged === undefined ? [] : [`staged=${Number(isStaged)}`]),
    ...(stageMs ? [`stageMs=${stageMs}`] : []),
    ...(isConfirmed ? ["confirmed=1"] : []),
    ...(planId ? [`planId=${planId}`] : []),
  ].join("&");
  return query && `?${query}`;
}

function parseResponse<T>({ status, body }: HttpResponse, requestLine: string): T {
  let value: unknown;
  try {
    value = JSON.parse(body);
  } catch {
    throw new CommandFailure(
      `${requestLine}: the server answered ${status} without JSON`,
      "is there a config server of this version at that address? compare `meshctl version`",
    );
  }
  if (status >= 200 && status < 300) return value as T; // both ends are one executable; agent/api defines the shape
  if (isApiError(value)) throw new Refusal(value.error);
  throw new CommandFailure(`${requestLine}: the server answered ${status}`);
}

const isApiError = (value: unknown): value is ApiError =>
  typeof value === "object" &&
  value !== null &&
  "error" in value &&
  typeof value.error === "object" &&
  value.error !== null &&
  "code" in value.error &&
  "message" in value.error;
