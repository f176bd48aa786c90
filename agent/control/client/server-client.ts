// HTTPS client for one-off requests to the config server. Requests have a timeout and a size limit,
// and failures are returned as values.

import type { ApiError } from "#agent/api/session/session.ts";
import { retryAfterMs } from "#agent/base/backoff.ts";
import { messageOf } from "#agent/base/errors.ts";
import { tryParseJson } from "#agent/base/format/json.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { HttpError, httpRequest, targetOf } from "#agent/io/http-client.ts";
import { processHeader } from "./process-header.ts";
import type { ServerTlsOptions } from "./server-tls.ts";

export const REQUEST_TIMEOUT_MS = 10_000;
export const RESPONSE_BYTES_MAX = 4_194_304;

export type RequestFailure =
  /** The server rejected the request. See ApiError. */
  | {
      readonly is: "refused";
      readonly status: number;
      readonly code: string;
      readonly message: string;
      readonly hint?: string;
    }
  /** The server responded with 429. Retry after `retryAfterMs`. */
  | { readonly is: "too_soon"; readonly reason: string; readonly retryAfterMs: number }
  /**
   * No usable response: a connect or TLS error, a timeout, or a malformed response. `isBusy` marks
   * a timeout.
   */
  | { readonly is: "unreachable"; readonly reason: string; readonly isBusy?: true };

export interface ServerClient {
  post(path: string, body: unknown): Promise<Result<unknown, RequestFailure>>;
}

/** Default when Retry-After is missing, and the largest value accepted. */
const RETRY_AFTER_SECONDS = 10;
const RETRY_AFTER_SECONDS_MAX = 3_600;

export interface ClientConfig {
  readonly servers: readonly string[];
  /** Source address. Default: chosen by the kernel. */
  readonly localAddress?: string | undefined;
}

/**
 * Tries the servers in order. A rejection is final; an unreachable server fails over to the next.
 */
export class HttpsServerClient implements ServerClient {
  readonly #config: ClientConfig;
  readonly #tls: () => ServerTlsOptions;

  constructor(config: ClientConfig, deps: { tls(): ServerTlsOptions }) {
    this.#config = config;
    this.#tls = deps.tls;
  }

  async post(path: string, body: unknown): Promise<Result<unknown, RequestFailure>> {
    const reasons: string[] = [];
    const { servers, localAddress } = this.#config;
    for (const server of servers) {
      const response = await postJson(new URL(path, server), body, {
        ...this.#tls(),
        localAddress,
      });
      if (response.ok || response.error.is !== "unreachable") return response;
      reasons.push(`${server}: ${response.error.reason}`);
    }
    return err({ is: "unreachable", reason: reasons.join("; ") });
  }
}

export async function postJson(
  url: URL,
  body: unknown,
  tls: ServerTlsOptions & {
    readonly localAddress?: string | undefined;
    readonly signal?: AbortSignal;
    /** Size limit of the response. */
    readonly bytesMax?: number | undefined;
  },
): Promise<Result<unknown, RequestFailure>> {
  const { localAddress, signal, bytesMax = RESPONSE_BYTES_MAX, ...checks } = tls;
  try {
    const { peer, path } = targetOf(url);
    const response = await httpRequest(
      {
        peer: { ...peer, tls: checks, localAddress, isDirect: true },
        method: "POST",
        path,
        headers: { "content-type": "application/json", ...processHeader() },
        body: JSON.stringify(body),
        signal,
      },
      { timeoutMs: REQUEST_TIMEOUT_MS, bytesMax },
    );
    return response.status === 429
      ? err(tooSoon(response.headers["retry-after"]))
      : parseResponse(response.status, response.body);
  } catch (cause) {
    const isBusy = cause instanceof HttpError && cause.code === "timeout";
    return err({ is: "unreachable", reason: messageOf(cause), ...(isBusy ? { isBusy } : {}) });
  }
}

function tooSoon(retryAfter: string | undefined): RequestFailure {
  const requested = Math.ceil(retryAfterMs(retryAfter, Date.now()) / 1_000) || RETRY_AFTER_SECONDS;
  const seconds = Math.min(RETRY_AFTER_SECONDS_MAX, requested);
  const reason = `the server is rate limiting this host: retrying in ${seconds} s`;
  return { is: "too_soon", reason, retryAfterMs: seconds * 1_000 };
}

function parseResponse(status: number, bytes: Buffer): Result<unknown, RequestFailure> {
  const value = tryParseJson(bytes.toString("utf8"));
  if (value === undefined)
    return err({
      is: "unreachable",
      reason: `status ${status} with a body that is not JSON: is this a config server?`,
    });
  if (status >= 200 && status < 300) return ok(value);
  const error = (value as Partial<ApiError> | null)?.error;
  if (status >= 500 || error === undefined)
    return err({ is: "unreachable", reason: `status ${status}` });
  const { code, message, hint } = error;
  return err({
    is: "refused",
    status,
    code: String(code),
    message: String(message),
    ...(hint === undefined ? {} : { hint }),
  });
}
