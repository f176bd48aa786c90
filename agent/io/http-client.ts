// The HTTP/1.1 client for control traffic, on node:http and node:https. It verifies a TLS peer
// during the handshake, so a rejected peer receives no byte of the request. It follows no redirect.
// All our HTTP calls to the outside use it, and so share the forward proxy and the host's CAs.
import type {
  Agent,
  AgentOptions,
  IncomingHttpHeaders,
  IncomingMessage,
  RequestOptions,
} from "node:http";
import type { Duplex } from "node:stream";
import { codeOf, messageOf } from "#agent/base/errors.ts";
import { dialProxy, dialTls, refusalText } from "./external/forward-proxy.ts";
import { readHostCas } from "./external/host-cas.ts";
import {
  authorityOf,
  type Destination,
  type ForwardProxy,
  proxyFor,
} from "./external/proxy-environment.ts";

/** Web application firewalls commonly deny requests without a User-Agent. */
const USER_AGENT = "ironmesh";
/** For the connections of a shared pool, which no single request can cancel. */
const PROXY_DIAL_TIMEOUT_MS = 30_000;

/** PEM texts and the checks of node:tls. No option turns verification off. */
export interface ClientTls {
  /** Default: the host's CAs. */
  readonly ca?: string | string[];
  readonly cert?: string;
  readonly key?: string;
  readonly servername?: string;
  readonly minVersion?: "TLSv1.3";
  /** Replaces the check of the host name. The chain is verified in any case. */
  checkServerIdentity?(
    host: string,
    certificate: { subjectaltname?: string; raw: Uint8Array },
  ): Error | undefined;
}

export type HttpPeer =
  | {
      readonly host: string;
      /** Default: 443 with TLS, otherwise 80. */
      readonly port?: number | undefined;
      /** Undefined means plaintext. */
      readonly tls: ClientTls | undefined;
      readonly localAddress?: string | undefined;
      /** The peer is inside the mesh, so HTTPS_PROXY and HTTP_PROXY do not apply. */
      readonly isDirect?: true;
    }
  | { readonly socketPath: string }
  /** An open connection whose peer the caller has verified. */
  | { readonly connection: Duplex };

export interface HttpRequest {
  readonly peer: HttpPeer;
  /** With the query. */
  readonly path: string;
  /** Default: GET. */
  readonly method?: string | undefined;
  readonly headers?: Readonly<Record<string, string>> | undefined;
  readonly body?: string | Uint8Array | undefined;
  /** Ends the request, also while its response is read. */
  readonly signal?: AbortSignal | undefined;
  /** Uses this pool of createPool(), or the runtime's. Default: a connection for each request. */
  readonly keepAlive?: boolean | Agent;
}

export interface HttpLimits {
  /** For connecting, the handshake and the whole response. */
  readonly timeoutMs: number;
  /** For the response's body. */
  readonly bytesMax: number;
}

export interface HttpResponse {
  readonly status: number;
  readonly headers: IncomingHttpHeaders;
  readonly body: Buffer<ArrayBuffer>;
}

export class HttpError extends Error {
  /** `no_response`: connecting, TLS or the response's head failed. `cause` has the details. */
  readonly code: "no_response" | "truncated" | "too_large" | "timeout";

  constructor(code: HttpError["code"], message: string, cause?: unknown) {
    super(message, { cause });
    this.code = code;
  }
}

/** The peer and path of an http or https URL. `tls` applies only to https. */
export function targetOf(url: URL, tls: ClientTls = {}) {
  if (url.protocol !== "https:" && url.protocol !== "http:")
    throw new Error(`${url.protocol} is neither http nor https`);
  return {
    peer: {
      host: url.hostname.replace(/^\[|\]$/g, ""),
      port: url.port === "" ? undefined : Number(url.port),
      tls: url.protocol === "https:" ? tls : undefined,
    },
    path: `${url.pathname}${url.search}`,
  };
}

/** Resolves for every status. Rejects with an HttpError, the reason of `signal`, or as proxyFor(). */
export async function httpRequest(
  request: HttpRequest,
  { timeoutMs, bytesMax }: HttpLimits,
): Promise<HttpResponse> {
  const via = proxyNoteOf(request.peer);
  const deadline = new AbortController();
  const expire = () =>
    deadline.abort(new HttpError("timeout", `no response within ${timeoutMs} ms${via}`));
  const timer = setTimeout(expire, timeoutMs);
  const signal = AbortSignal.any([deadline.signal, ...(request.signal ? [request.signal] : [])]);
  try {
    const response = await openResponse({ ...request, signal });
    const body = await readBody(response, bytesMax).catch((cause: unknown) => {
      signal.throwIfAborted();
      if (cause instanceof HttpError) throw cause;
      throw new HttpError(
        "truncated",
        "the connection closed in the middle of the response",
        cause,
      );
    });
    return { status: response.statusCode ?? 0, headers: response.headers, body };
  } finally {
    clearTimeout(timer);
  }
}

/**
 * Resolves when the response's head has arrived, for callers that stream the body. They must bound
 * the time through `signal`, and read or destroy the response. Rejects as httpRequest() does.
 */
export async function openResponse(
  request: HttpRequest & { readonly signal: AbortSignal },
): Promise<IncomingMessage> {
  const { peer, path, method = "GET", body, signal, keepAlive = false } = request;
  const isTls = "tls" in peer && peer.tls !== undefined;
  const length = body === undefined ? {} : { "content-length": Buffer.byteLength(body) };
  const route = routeOf(peer);
  const headers = { "user-agent": USER_AGENT, ...request.headers, ...length };
  const options = { ...optionsOf(peer, keepAlive), path, method, headers };
  if (route === undefined) {
    const ca = isTls && peer.tls?.ca === undefined ? { ca: await readHostCas() } : {};
    return send(isTls, { ...options, ...ca }, body, signal);
  }
  const { proxy, destination } = route;
  const agent = typeof keepAlive === "object" ? keepAlive : createPool(peer, {}, signal);
  if (isTls) return send(isTls, { ...options, agent }, body, signal);
  // Most proxies deny CONNECT to port 80, so plain HTTP uses the absolute form (RFC 9112 3.2.2).
  const absolute = {
    path: `http://${authorityOf(destination)}${path}`,
    headers: { ...headers, ...proxy.headers },
  };
  const response = await send(isTls, { ...options, ...absolute, agent }, body, signal);
  if (response.statusCode !== 407) return response;
  response.destroy();
  throw new HttpError("no_response", `${proxy.label}: ${refusalText(407, destination)}`);
}

/** Undefined: the connection is direct. */
function routeOf(
  peer: HttpPeer,
): { proxy: ForwardProxy; destination: Destination; tls: ClientTls | undefined } | undefined {
  if (!("host" in peer) || peer.isDirect) return undefined;
  const { host, tls, port = tls === undefined ? 80 : 443 } = peer;
  const destination = { host, port, isTls: tls !== undefined };
  const proxy = proxyFor(destination);
  return proxy && { proxy, destination, tls };
}

/** For error messages: " through the proxy ...", or nothing for a direct connection. */
export function proxyNoteOf(peer: HttpPeer): string {
  const route = routeOf(peer);
  return route === undefined ? "" : ` through ${route.proxy.label}`;
}

/** A connection pool for one peer. `signal` ends its attempts to connect through a proxy. */
export function createPool(peer: HttpPeer, options: AgentOptions, signal?: AbortSignal): Agent {
  const isTls = "tls" in peer && peer.tls !== undefined;
  const pool: Agent = new (process.getBuiltinModule(isTls ? "node:https" : "node:http").Agent)(
    options,
  );
  const route = routeOf(peer);
  if (route === undefined) return pool;
  const { proxy, destination, tls } = route;
  const dial = async (deadline: AbortSignal): Promise<Duplex> => {
    const checks = tls && { ...tls, host: destination.host, ca: tls.ca ?? (await readHostCas()) };
    const socket = await dialProxy(proxy, destination, deadline);
    try {
      return checks === undefined ? socket : await dialTls({ ...checks, socket }, deadline);
    } catch (cause) {
      socket.destroy();
      throw cause;
    }
  };
  const createConnection = (_: unknown, done: (error: unknown, socket?: Duplex) => void): void =>
    void dial(signal ?? AbortSignal.timeout(PROXY_DIAL_TIMEOUT_MS)).then(
      (socket) => done(null, socket),
      done,
    );
  return Object.assign(pool, { createConnection });
}

function send(
  isTls: boolean,
  options: RequestOptions,
  body: HttpRequest["body"],
  signal: AbortSignal,
): Promise<IncomingMessage> {
  return new Promise((resolve, reject) => {
    signal.throwIfAborted();
    // Loaded lazily, to keep it out of the agent's startup.
    const http = process.getBuiltinModule(isTls ? "node:https" : "node:http");
    const sent = http.request(options);
    let response: IncomingMessage | undefined;
    const abort = (): void => {
      if (response?.readableEnded === true) return; // a pool may have reused the connection
      reject(signal.reason);
      response?.destroy(new Error("aborted"));
      sent.destroy();
    };
    const forget = (): void => signal.removeEventListener("abort", abort);
    signal.addEventListener("abort", abort);
    sent.on("error", (cause) => {
      if (response === undefined) forget();
      reject(new HttpError("no_response", reasonOf(cause), cause));
    });
    sent.once("response", (given) => {
      response = given;
      given.on("error", () => undefined); // its reader gets the error; an unread response needs none
      given.once("close", forget);
      resolve(given);
    });
    sent.end(body);
  });
}

function optionsOf(peer: HttpPeer, keepAlive: boolean | Agent): RequestOptions {
  // node:http ignores createConnection if `agent` is set, even to false.
  if ("connection" in peer) return { createConnection: () => peer.connection };
  const pool = keepAlive === true ? {} : { agent: keepAlive };
  if ("socketPath" in peer) return { socketPath: peer.socketPath, ...pool };
  const { tls, ...address } = peer;
  return {
    ...address,
    ...pool,
    ...(tls === undefined ? {} : { ...tls, rejectUnauthorized: true }),
  };
}

/** A failure on all addresses of a host has a code but no message. */
const reasonOf = (cause: Error): string =>
  codeOf(cause) === "ECONNRESET"
    ? `the connection ended without an HTTP response (${messageOf(cause)})`
    : messageOf(cause) || (codeOf(cause) ?? "failed");

/** Reads a whole body. Above `bytesMax` it ends the stream and throws an HttpError. */
export async function readBody(
  chunks: AsyncIterable<Uint8Array>,
  bytesMax: number,
): Promise<Buffer<ArrayBuffer>> {
  const parts: Uint8Array[] = [];
  let length = 0;
  for await (const part of chunks) {
    length += part.length;
    if (length > bytesMax)
      throw new HttpError("too_large", `response larger than ${bytesMax} bytes`);
    parts.push(part);
  }
  return Buffer.concat(parts);
}
