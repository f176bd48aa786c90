// fetch() for the OpenID provider: HTTPS only (except on loopback), optional private CAs, and a
// response size limit.
import { messageOf } from "#agent/base/errors.ts";
import { openResponse, readBody, targetOf } from "#agent/io/http-client.ts";
import { normalizedBody } from "./provider-response.ts";

const RESPONSE_BYTES_MAX = 1_048_576;
/** For a request without a signal. openid-client passes one with its own timeout. */
const TIMEOUT_DEFAULT_MS = 30_000;

/** The provider gave no usable response. */
export class ProviderUnavailable extends Error {}

/** Plain HTTP is safe on the same machine only. */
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
 * redirects and rejects with a ProviderUnavailable that names the URL.
 */
export const providerFetch =
  (issuer: string, caPem: string | undefined) =>
  async (url: string, options: FetchOptions): Promise<Response> => {
    const target = new URL(url);
    // A remote provider must not send its client to plain HTTP services of its own machine.
    if (!isSafeUrl(target) || (target.protocol === "http:" && issuer.startsWith("https:")))
      throw new ProviderUnavailable(`${target.origin} is not https`);
    try {
      return await request(target, options, caPem);
    } catch (cause) {
      const reason = messageOf(cause);
      throw new ProviderUnavailable(`${target.origin}${target.pathname}: ${reason}`);
    }
  };

async function request(
  target: URL,
  options: FetchOptions,
  ca: string | undefined,
): Promise<Response> {
  const { body, method, headers: sent, signal } = options;
  const response = await openResponse({
    ...targetOf(target, ca === undefined ? {} : { ca }),
    method,
    headers: sent,
    body: body === undefined || body === null ? undefined : String(body),
    signal: signal ?? AbortSignal.timeout(TIMEOUT_DEFAULT_MS),
  });
  const headers = Object.entries(response.headers).map(([name, value]): [string, string] => [
    name,
    String(value),
  ]);
  const bytes = await readBody(response, RESPONSE_BYTES_MAX);
  // A Response of status 204 must have no body.
  return new Response(bytes.length === 0 ? null : normalizedBody(bytes), {
    status: response.statusCode ?? 502,
    headers,
  });
}
