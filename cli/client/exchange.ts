// Performs one HTTP/1.1 request over an existing connection: verified TLS to the config server, or
// the agent's Unix socket. Callers open the connection first, so that they can report an untrusted
// or unreachable peer separately.

import type { Duplex } from "node:stream";
import { EXPIRES_FIELD } from "#agent/api/operator/operator-api.ts";
import { RESTORE_FIELD, SERVERS_FIELD } from "#agent/api/operator/restore.ts";
import { VERSION, VERSION_FIELD } from "#agent/base/release.ts";
import { httpRequest } from "#agent/io/http-client.ts";

export const RESPONSE_BYTES_MAX = 268_435_456;

export interface Request {
  readonly method: string;
  readonly path: string;
  readonly host: string;
  readonly headers?: Readonly<Record<string, string>>;
  readonly body?: string;
}
export interface HttpResponse {
  readonly status: number;
  readonly body: string;
  /** The Date field, as sent. */
  readonly date?: string;
  /** EXPIRES_FIELD, as sent. */
  readonly operatorExpires?: string;
  /** From SERVERS_FIELD. */
  readonly servers?: readonly string[];
  readonly isRestorePending?: true;
  /** VERSION_FIELD, as sent. */
  readonly release?: string;
}

/**
 * Closes the connection afterwards. Rejects on a truncated or non-HTTP response, or after
 * `timeoutMs`.
 */
export async function exchange(
  stream: Duplex,
  { method, path, host, headers, body }: Request,
  timeoutMs: number,
): Promise<HttpResponse> {
  const type = body === undefined ? {} : { "content-type": "application/json" };
  const fields = {
    host,
    connection: "close",
    accept: "application/json",
    [VERSION_FIELD]: VERSION,
    ...headers,
    ...type,
  };
  try {
    const response = await httpRequest(
      { peer: { connection: stream }, method, path, headers: fields, body },
      { timeoutMs, bytesMax: RESPONSE_BYTES_MAX },
    );
    const { date, [EXPIRES_FIELD]: expires, [SERVERS_FIELD]: servers } = response.headers;
    const release = response.headers[VERSION_FIELD];
    return {
      status: response.status,
      body: response.body.toString("utf8"),
      ...(typeof servers === "string" ? { servers: servers.split(" ") } : {}),
      ...(RESTORE_FIELD in response.headers ? { isRestorePending: true } : {}),
      ...(typeof release === "string" ? { release } : {}),
      ...(date === undefined ? {} : { date }),
      ...(typeof expires === "string" ? { operatorExpires: expires } : {}),
    };
  } finally {
    stream.destroy();
  }
}
