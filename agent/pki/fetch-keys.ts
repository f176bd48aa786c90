// Fetches a token issuer's JWKS (RFC 7517), directly or through its discovery document (OpenID
// Connect Discovery 1.0). Responses are limited in time and size, and only the keys are read from
// them.
import type { IncomingMessage } from "node:http";
import { isMapping } from "#agent/api/schema/document.ts";
import {
  KEY_SET_CHARS_MAX,
  keysUrlProblem,
  type PublicKey,
  parseKeySet,
} from "#agent/api/security/jwks.ts";
import { messageOf } from "#agent/base/errors.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { openResponse, readBody, targetOf } from "#agent/io/http-client.ts";

export interface KeyServerAddress {
  readonly address: string;
  readonly port: number;
}

export interface FetchOptions {
  readonly timeoutMs: number;
  /**
   * The endpoints of a URL's host if it is a mesh service. If empty, the host name is resolved
   * normally, or passed to the forward proxy.
   */
  endpointsOf(url: URL): readonly KeyServerAddress[];
}

const REDIRECTS_MAX = 3;

export async function fetchKeys(
  url: string,
  options: FetchOptions,
): Promise<Result<readonly PublicKey[], string>> {
  const signal = AbortSignal.timeout(options.timeoutMs);
  try {
    const text = await getText(new URL(url), options, signal);
    const keys = parseKeySet(text);
    if (keys !== undefined) return usable(keys, url);
    const document: unknown = JSON.parse(text);
    const next = isMapping(document) ? document["jwks_uri"] : undefined;
    if (typeof next !== "string" || keysUrlProblem(next) !== undefined)
      return err(`${url} is neither a key set nor a discovery document with a jwks_uri`);
    return usable(parseKeySet(await getText(new URL(next), options, signal)) ?? [], next);
  } catch (cause) {
    if (signal.aborted) return err(`no response within ${options.timeoutMs} ms from ${url}`);
    return err(`${url}: ${messageOf(cause)}`);
  }
}

const usable = (keys: readonly PublicKey[], url: string): Result<readonly PublicKey[], string> =>
  keys.length === 0 ? err(`${url} has no key that verifies signatures`) : ok(keys);

async function getText(
  url: URL,
  options: FetchOptions,
  signal: AbortSignal,
  redirects = 0,
): Promise<string> {
  const response = await getFromSome(url, options, signal);
  const { statusCode = 0, headers } = response;
  if (statusCode >= 300 && statusCode < 400 && headers.location !== undefined) {
    response.destroy();
    const next = new URL(headers.location, url);
    if (redirects >= REDIRECTS_MAX) throw new Error("too many redirects");
    if (url.protocol === "https:" && next.protocol !== "https:")
      throw new Error(`redirects to ${next.origin}, which is not https`);
    return getText(next, options, signal, redirects + 1);
  }
  if (statusCode !== 200) {
    response.destroy();
    throw new Error(`status ${statusCode}`);
  }
  return (await readBody(response, KEY_SET_CHARS_MAX)).toString("utf8");
}

/** Tries a service's endpoints one after another. */
async function getFromSome(
  url: URL,
  options: FetchOptions,
  signal: AbortSignal,
): Promise<IncomingMessage> {
  const endpoints = options.endpointsOf(url);
  if (endpoints.length === 0) return get(url, undefined, signal);
  let failure: unknown;
  for (const endpoint of endpoints) {
    try {
      return await get(url, endpoint, signal);
    } catch (cause) {
      failure = cause;
      if (signal.aborted) break;
    }
  }
  throw failure;
}

function get(
  url: URL,
  endpoint: KeyServerAddress | undefined,
  signal: AbortSignal,
): Promise<IncomingMessage> {
  const { peer, path } = targetOf(url, endpoint && { servername: url.hostname });
  return openResponse({
    peer:
      endpoint === undefined
        ? peer
        : { ...peer, host: endpoint.address, port: endpoint.port, isDirect: true },
    path,
    headers: { host: url.host, accept: "application/json" },
    signal,
  });
}
