// Client for the config server's operator API (agent/api/operator/operator-api.ts). Every failure
// includes a remedy.

import type { TLSSocket } from "node:tls";
import { isOperatorName } from "#agent/api/operator/operator-api.ts";
import { BACKUP_BYTES_MAX, BACKUP_PATH, RESTORE_PENDING } from "#agent/api/operator/restore.ts";
import { problemText } from "#agent/api/problem-text.ts";
import { isUrlList } from "#agent/api/session/server-list.ts";
import type { ApiError } from "#agent/api/session/session.ts";
import { messageOf } from "#agent/base/errors.ts";
import { tryParseJson } from "#agent/base/format/json.ts";
import { compareReleases, isTooOld, VERSION, VERSION_FIELD } from "#agent/base/release.ts";
import type { Problem } from "#agent/base/result.ts";
import { httpRequest } from "#agent/io/http-client.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import type { Context } from "./contexts.ts";
import { exchange, type HttpResponse } from "./exchange.ts";
import { dialServer, parseServerUrl } from "./server-connection.ts";
import { typedRoutes } from "./typed-routes.ts";

const RESPONSE_TIMEOUT_MS = 60_000;
/** A large change gets more time: 10 s for each megabyte. */
const BODY_CHARS_PER_MS = 100;
const FALLBACK_TIMEOUT_MS = 3_000;
const BACKUP_TIMEOUT_MS = 600_000;

/** The server rejected the request with an ApiError. */
export class Refusal extends CommandFailure {
  readonly code: string;
  readonly #error: ApiError["error"];

  constructor(error: ApiError["error"]) {
    const { code, message, hint, problems = [] } = error;
    // Only this message is a list: the calls that a change breaks.
    const head = code === "unconfirmed" ? message.split("\n") : [message];
    const lines = [...head, ...problems.map((p) => `  ${problemText(p)}`)];
    super(lines, hint ?? nextFor(code));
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

export class ServerClient {
  /** The server's routes. A call rejects with a Refusal, or with another CommandFailure. */
  readonly v1 = typedRoutes((...request) => this.request(...request)).v1;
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

  /** The unencrypted archive. It needs local access. */
  async backup(): Promise<Uint8Array> {
    const connection = await this.#dial();
    const headers = { host: this.#url.host, authorization: `Bearer ${this.#context.token}` };
    const {
      status,
      body,
      headers: received,
    } = await httpRequest(
      { peer: { connection }, method: "POST", path: BACKUP_PATH, headers, body: "" },
      { timeoutMs: BACKUP_TIMEOUT_MS, bytesMax: BACKUP_BYTES_MAX },
    ).finally(() => connection.destroy());
    if (status === 200) return body;
    const release = String(received[VERSION_FIELD] ?? UNNAMED_RELEASE);
    return parseResponse({ status, body: String(body), release }, `POST ${BACKUP_PATH}`);
  }

  /** Resolves to the dashboard's URL. Throws a CommandFailure if this server has no dashboard. */
  async dashboard(): Promise<string> {
    const { status, body } = await this.#exchange("GET", "/dashboard/");
    if (status === 200 && body.includes("/dashboard/page.js")) return `https://${this.#url.host}/`;
    throw new CommandFailure(
      `the config server at ${this.#url.host} has no dashboard (it answered ${status})`,
      "compare `meshctl version` on both",
    );
  }

  /** For a path that is only known at run time. Prefer `v1`. */
  async request(method: string, path: string, body?: string): Promise<unknown> {
    const response = await this.#exchange(method, path, body);
    if (isUrlList(response.servers)) this.onServers?.(this.#url, response.servers);
    if (response.isRestorePending) {
      this.#warn?.(`warning: ${RESTORE_PENDING}`);
      this.#warn = undefined;
    }
    if (response.operatorExpires !== undefined) this.#warnOf(response.operatorExpires);
    return parseResponse(response, `${method} ${path}`);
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
        const socket = await dialServer(url, caPem, { timeoutMs, onNewRoot, mayUseProxy: true });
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
    body?: string,
    mayRetry = method === "GET" && this.fallbacks.length > 1,
  ): Promise<HttpResponse> {
    const socket = await this.#dial();
    const request = {
      method,
      path,
      host: this.#url.host,
      headers: { authorization: `Bearer ${this.#context.token}` },
      ...(body === undefined ? {} : { body }),
    };
    const usualMs = RESPONSE_TIMEOUT_MS + Math.floor((body?.length ?? 0) / BODY_CHARS_PER_MS);
    return exchange(socket, request, this.#timeoutMs ?? usualMs).catch((error: unknown) => {
      if (mayRetry) return this.#exchange(method, path, body, false);
      const why = messageOf(error);
      throw new CommandFailure(
        `${method} ${path} at ${this.#url.host}: ${why}`,
        "try again; if it was a change, `meshctl auth audit` shows whether it was stored",
      );
    });
  }
}

/** The release whose responses name none. */
const UNNAMED_RELEASE = "0.1.0";
/** A server responds with these to a route, a parameter or a field that it does not know. */
const UNKNOWN_INPUT = ["no_such_route", "invalid_body", "invalid_query"];

function parseResponse<T>(response: HttpResponse, requestLine: string): T {
  const { status, body, release = UNNAMED_RELEASE } = response;
  const value = tryParseJson(body);
  if (value === undefined)
    throw new CommandFailure(
      `${requestLine}: the server answered ${status} without JSON`,
      "is there a config server of this version at that address? compare `meshctl version`",
    );
  if (isTooOld(release))
    throw new CommandFailure(
      `meshctl ${VERSION} cannot work with server ${release}`,
      "use the server's release of meshctl, or upgrade the server",
    );
  if (status >= 200 && status < 300) return value as T; // the route defines the shape
  if (!isApiError(value)) throw new CommandFailure(`${requestLine}: the server answered ${status}`);
  if (compareReleases(release, VERSION) >= 0 || !UNKNOWN_INPUT.includes(value.error.code))
    throw new Refusal(value.error);
  const hint = `the server runs ${release}, and this meshctl is ${VERSION}: if the command or an option is new, upgrade the server`;
  throw new Refusal({ ...value.error, hint });
}

const isApiError = (value: unknown): value is ApiError =>
  typeof value === "object" &&
  value !== null &&
  "error" in value &&
  typeof value.error === "object" &&
  value.error !== null &&
  "code" in value.error &&
  "message" in value.error;
