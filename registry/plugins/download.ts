// Downloads one URL within a size limit and a deadline. It follows redirects, which release pages
// and OCI registries use for their content.
import { type HttpResponse, httpRequest, proxyNoteOf, targetOf } from "#agent/io/http-client.ts";
import { Throttle } from "#agent/io/throttle.ts";

/** For one module with all its requests. It is shorter than the CLI's timeout for `apply`. */
export const FETCH_TIMEOUT_MS = 25_000;
const REDIRECTS_MAX = 5;
const REDIRECTS = [301, 302, 303, 307, 308];

export interface Transport {
  readonly signal: AbortSignal;
  /** PEM. Absent: the host's CAs. */
  readonly ca?: string[];
}

/** Resolves for every final status. Only the URL's own origin receives `headers`. */
export async function download(
  first: URL,
  bytesMax: number,
  { signal, ...tls }: Transport,
  headers: Readonly<Record<string, string>> = {},
): Promise<HttpResponse> {
  let url = first;
  for (let count = 0; count <= REDIRECTS_MAX; count++) {
    const own = url.origin === first.origin ? headers : {};
    const request = { ...targetOf(url, tls), headers: own, signal };
    const send = () => httpRequest(request, { timeoutMs: FETCH_TIMEOUT_MS, bytesMax });
    const response = await new Throttle(FETCH_TIMEOUT_MS).send(send, signal);
    const { location } = response.headers;
    if (location === undefined || !REDIRECTS.includes(response.status)) return response;
    url = new URL(location, url);
    if (first.protocol === "https:" && url.protocol !== "https:")
      throw new Error(`${first.host} redirects to a URL without TLS`);
  }
  throw new Error(`${first.host} redirects more than ${REDIRECTS_MAX} times`);
}

/** Throws unless the status is 200. */
export function bodyOf({ status, body }: HttpResponse, url: URL): Buffer {
  if (status === 200) return body;
  throw new Error(
    `${url.host} responded with status ${status} for ${url.pathname}${proxyNoteOf(targetOf(url).peer)}`,
  );
}
