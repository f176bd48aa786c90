// fetch() for the OpenID provider: HTTPS only (except on loopback), optional private CAs, and a
// response size limit.
import type { IncomingMessage } from "node:http";
import { request } from "node:https";
import { readSystemCas } from "../../agent/pki/fetch-keys.ts";

const RESPONSE_BYTES_MAX = 1_048_576;

/** Plain HTTP is safe on the server's own machine only. */
export const isSafeUrl = ({ protocol, hostname }: URL): boolean =>
  protocol === "https:" ||
  (protocol === "http:" && /^(?:127(?:\.\d+){3}|\[::1\]|localhost)$/.test(hostname));

/** The part of fetch()'s options that openid-client uses. */
interface FetchOptions {
  readonly method?: string;
  readonly headers?: Record<string, string>;
  readonly body?: unknown;
  readonly signal?: AbortSignal;
}

/**
 * Creates the fetch function. An undefined `caPem` means the system's CAs. The function follows no
 * redirects and rejects with an Error that names the URL.
 */
export const providerFetch =
  (issuer: string, caPem: string | undefined) =>
  async (url: string, options: FetchOptions): Promise<Response> => {
    const target = new URL(url);
    // A remote provider must not send the server to plain HTTP services of its own machine.
    if (!isSafeUrl(target) || (target.protocol === "http:" && issuer.startsWith("https:")))
      throw new Error(`${target.origin} is not https`);
    try {
      return caPem === undefined || target.protocol === "http:"
        ? await fetchPublic(target, options)
        : await fetchPrivate(target, options, caPem);
    } catch (cause) {
      const reason = cause instanceof Error ? cause.message : cause;
      throw new Error(`${target.origin}${target.pathname}: ${reason}`);
    }
  };

/**
 * Uses fetch(), which honours HTTPS_PROXY and NO_PROXY. Deno ignores `tls` and uses its own CA
 * list.
 */
async function fetchPublic(target: URL, options: FetchOptions): Promise<Response> {
  const ca = await readSystemCas();
  const init = { ...options, redirect: "manual", ...(ca === undefined ? {} : { tls: { ca } }) };
  const { body, status, headers } = await fetch(target, init as RequestInit);
  return new Response(body && (await bytesOf(body)), { status, headers });
}

/** Uses node:https, which accepts a custom CA on every runtime. */
async function fetchPrivate(target: URL, options: FetchOptions, ca: string): Promise<Response> {
  const { body, method, headers: sent, signal } = options;
  const response = await new Promise<IncomingMessage>((resolve, reject) =>
    request(target, { method, headers: sent, signal, ca, agent: false }, resolve)
      .on("error", reject)
      .end(body === undefined || body === null ? undefined : String(body)),
  );
  const headers = Object.entries(response.headers).map(([name, value]): [string, string] => [
    name,
    String(value),
  ]);
  return new Response(await bytesOf(response), { status: response.statusCode ?? 502, headers });
}

async function bytesOf(body: AsyncIterable<Uint8Array>): Promise<Buffer<ArrayBuffer>> {
  const parts: Uint8Array[] = [];
  let length = 0;
  for await (const part of body) {
    length += part.length;
    if (length > RESPONSE_BYTES_MAX)
      throw new Error(`response larger than ${RESPONSE_BYTES_MAX} bytes`);
    parts.push(part);
  }
  return Buffer.concat(parts);
}
