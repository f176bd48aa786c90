// HTTP client for discovery platforms, with a response size limit and an idle timeout. Credentials
// are reread for each request, because platforms rotate them. No error contains a credential.
import { statSync } from "node:fs";
import type { IncomingMessage } from "node:http";
import type * as z from "zod";
import type { Timer, Timers } from "#agent/base/clock.ts";
import { messageOf } from "#agent/base/errors.ts";
import { tryParseJson } from "#agent/base/format/json.ts";
import {
  HttpError,
  type HttpRequest,
  openResponse,
  readBody,
  targetOf,
} from "#agent/io/http-client.ts";
import { Throttle } from "#agent/io/throttle.ts";
import { SourceFailure } from "./source.ts";
import { readBounded } from "./yaml-file.ts";

/**
 * Limit on one JSON value. The state of a Mesos master with many completed tasks can exceed 100 MB.
 */
export const RESPONSE_BYTES_MAX = 268_435_456;
export const SILENCE_DEFAULT_MS = 30_000;
const RETRY_AFTER_MS_MAX = 60_000;

export interface ClientConfig {
  /** PEM, instead of `caFile`. */
  readonly ca?: string | undefined;
  readonly caFile?: string | undefined;
  readonly certFile?: string | undefined;
  readonly keyFile?: string | undefined;
  /** Limit on a response of json(). Default: RESPONSE_BYTES_MAX. */
  readonly responseBytesMax?: number;
  /** Returns the authentication headers. */
  headers(): Record<string, string>;
  /** The hint for the operator after a 401 or 403. */
  readonly whenRefused: string;
}

export interface Call {
  readonly signal: AbortSignal;
  /** Sent as JSON. */
  readonly body?: unknown;
  /** Default: POST with a body, otherwise GET. */
  readonly method?: "PUT" | "PATCH" | "DELETE";
  readonly contentType?: string;
  /** A connection that breaks after the response's head ends the body like an orderly close. */
  readonly isResumable?: true;
  /** Idle timeout. Evaluated again after each chunk. */
  silenceMs?(): number;
}

export interface PlatformResponse {
  readonly status: number;
  readonly headers: IncomingMessage["headers"];
  /** Throws a SourceFailure if the connection breaks or stays silent. */
  readonly chunks: AsyncIterable<Buffer>;
  close(): void;
}

export class PlatformClient {
  readonly #config: ClientConfig;
  readonly #timers: Timers;
  readonly #throttle = new Throttle(RETRY_AFTER_MS_MAX);

  constructor(config: ClientConfig, timers: Timers) {
    this.#config = config;
    this.#timers = timers;
  }

  /** Resolves with a response of status 200, 201 or 307. Rejects with a SourceFailure otherwise. */
  async open(url: URL, call: Call): Promise<PlatformResponse> {
    const response = await this.#throttle.send(() => this.#send(url, call), call.signal);
    const { status } = response;
    if (status === 200 || status === 201 || status === 307) return response;
    response.close();
    const isRefused = status === 401 || status === 403;
    const next = isRefused ? this.#config.whenRefused : "check the platform's own log";
    throw new SourceFailure(`${url.origin}${url.pathname} answered ${status}`, next, status);
  }

  /** Reads the whole response and validates it against `schema`. */
  async json<T>(url: URL, call: Call, schema: z.ZodType<T>) {
    const { headers, chunks } = await this.open(url, call);
    const { responseBytesMax = RESPONSE_BYTES_MAX } = this.#config;
    const body = await readBody(chunks, responseBytesMax).catch((cause: unknown) => {
      throw cause instanceof HttpError
        ? unexpected(url, `it is larger than ${responseBytesMax >> 20} MiB`)
        : cause;
    });
    return { headers, value: parseResponse(url, body, schema) };
  }

  async #send(
    url: URL,
    { signal, silenceMs = () => SILENCE_DEFAULT_MS, isResumable, ...content }: Call,
  ): Promise<PlatformResponse> {
    const request = this.#requestFor(url, content);
    const end = new AbortController();
    let timer: Timer | undefined;
    const stop = (reason: string): void => {
      timer?.cancel();
      signal.removeEventListener("abort", close);
      end.abort(new Error(reason));
    };
    const close = (): void => stop("the request was cancelled");
    const watch = (): void => {
      timer?.cancel();
      const afterMs = silenceMs();
      timer = this.#timers.after(afterMs, () => stop(`no data for ${afterMs / 1_000} s`));
    };
    const fail = (cause: unknown): never => {
      const reason = messageOf(end.signal.reason ?? cause);
      close();
      throw new SourceFailure(
        `${url.origin}: ${reason}`,
        "check that the platform runs, and the source's addresses and TLS files",
      );
    };
    async function* read(from: IncomingMessage): AsyncIterable<Buffer> {
      try {
        for await (const chunk of from) {
          yield chunk as Buffer;
          watch();
        }
      } catch (cause) {
        if (!isResumable || end.signal.aborted) fail(cause);
      } finally {
        close();
      }
    }
    signal.addEventListener("abort", close);
    watch();
    if (signal.aborted) close();
    const response = await openResponse({ ...request, signal: end.signal }).catch(fail);
    const { statusCode: status = 0, headers } = response;
    return { status, headers, chunks: read(response), close };
  }

  #requestFor(
    url: URL,
    { body, method, contentType = "application/json" }: Omit<Call, "signal">,
  ): HttpRequest {
    const { ca, caFile, certFile, keyFile, headers } = this.#config;
    const type = body === undefined ? {} : { "content-type": contentType };
    return {
      ...targetOf(url, {
        ...(ca === undefined ? {} : { ca }),
        ...(caFile === undefined ? {} : { ca: readBounded(caFile) }),
        ...(certFile === undefined ? {} : { cert: readBounded(certFile) }),
        ...(keyFile === undefined ? {} : { key: readPrivate(keyFile) }),
      }),
      method: method ?? (body === undefined ? "GET" : "POST"),
      headers: { accept: "application/json", ...type, ...headers() },
      body: body === undefined ? undefined : JSON.stringify(body),
      keepAlive: true,
    };
  }
}

export const unexpected = (url: URL, why: string): SourceFailure =>
  new SourceFailure(
    `unexpected answer from ${url.origin}${url.pathname}: ${why}`,
    "check that the address belongs to this kind of platform",
  );

/**
 * Parses and validates JSON. Throws a SourceFailure that names the field and quotes nothing from
 * the response.
 */
export function parseResponse<T>(url: URL, bytes: Buffer, schema: z.ZodType<T>): T {
  const value = tryParseJson(bytes.toString("utf8"));
  if (value === undefined) throw unexpected(url, "it is not JSON");
  const parsed = schema.safeParse(value);
  if (parsed.success) return parsed.data;
  throw unexpected(
    url,
    `field \`${parsed.error.issues[0]?.path.join(".")}\` is missing or invalid`,
  );
}

function readPrivate(file: string): string {
  const text = readBounded(file);
  if ((statSync(file).mode & 0o007) !== 0)
    throw new SourceFailure(`${file} is readable by all users`, `chmod o= ${file}`);
  return text;
}

/**
 * Reads one line of printable ASCII from a file that other users cannot access. Throws a
 * SourceFailure otherwise.
 */
export function readCredential(file: string): string {
  const text = readPrivate(file).trim();
  if (/^[\x20-\x7e]{1,16384}$/.test(text)) return text;
  throw new SourceFailure(
    `${file} must contain exactly one credential`,
    "write it there as one line",
  );
}
