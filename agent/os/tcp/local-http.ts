// Small HTTP servers on the main thread, for the admin socket and the metrics port. They use our
// own listening sockets (listening-socket.ts), which can be passed to a successor. Loading the
// runtime's HTTP server takes 20 ms, so this file is imported only after traffic flows.
import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import { createServer as createListener, type Server, type Socket } from "node:net";
import { pipeline } from "node:stream/promises";
import { FairSet } from "#agent/base/fair-set.ts";
import { networkOf } from "#agent/base/net/ip-text.ts";
import { type Accepting, acceptInBatches } from "./accept-in-batches.ts";
import { BACKLOG } from "./listening-socket.ts";

export interface LocalResponse {
  readonly status: number;
  readonly contentType: string;
  /** Chunks of an iterable are sent as the client reads them. */
  readonly body: string | AsyncIterable<string>;
}
export type LocalHandler = (
  method: string,
  target: string,
  socket: Socket,
) => LocalResponse | Promise<LocalResponse>;

/** Creates the listener, which calls `accept` for each connection that may send requests. */
export type MakeListener = (accept: (socket: Socket) => void) => Server;

export interface LocalServer extends Accepting {
  /** The listening socket. */
  readonly fd: number;
  /**
   * Stops accepting and closes idle keep-alive connections, which would otherwise keep talking to a
   * replaced process. Requests in progress are served, and so are new connections, whose first
   * request may be in flight. A unix socket's path is not removed, because a successor may own it.
   */
  close(): void;
}

/** Timeout for a complete request, from the connect or the previous response. */
const REQUEST_MS = 5_000;
/**
 * That timeout passes in steps, so a stall of this thread uses only one of them. After a stall,
 * timers run before a punctual request is read, under Deno even twice.
 */
const STEP_MS = 500;
/**
 * A further connection evicts the oldest one of the address that has the most, unless its response
 * is still being prepared. A whole backlog must fit, because Deno accepts it before it reads a request.
 */
const CONNECTIONS_MAX = BACKLOG + 32;
/**
 * Maximum streamed responses, each of which holds a whole scrape in memory. A further one aborts
 * the oldest of the address that has the most.
 */
const STREAMS_MAX = 8;

/**
 * Serves HTTP on a listening socket, and takes ownership of it. The runtime's HTTP server cannot
 * listen on a descriptor, so a separate listener feeds it connections. The server's own timeouts do
 * not apply to those, so this function has its own deadline.
 */
export function serveLocally(
  fd: number,
  handle: LocalHandler,
  makeListener: MakeListener = createListener,
): LocalServer {
  /** Deadlines of the connections that wait for a request. */
  const deadlines = new Map<Socket, ReturnType<typeof setTimeout>>();
  /** Connections that have had a response, and may be closed. */
  const served = new WeakSet<Socket>();
  const open = new FairSet<Socket>(CONNECTIONS_MAX);
  /** Connections whose response is being prepared. */
  const busy = new WeakSet<Socket>();
  const send = sender();
  let isClosed = false;
  const wait = (socket: Socket, leftMs: number): void => {
    if (leftMs <= 0) socket.destroy();
    else
      deadlines.set(
        socket,
        setTimeout(() => wait(socket, leftMs - STEP_MS), STEP_MS),
      );
  };
  const limit = (socket: Socket): void => {
    if (isClosed && served.has(socket)) socket.end();
    else wait(socket, REQUEST_MS);
  };
  const unlimit = (socket: Socket): void => {
    clearTimeout(deadlines.get(socket));
    deadlines.delete(socket);
  };
  const http = createServer(async (request, response) => {
    const { socket } = request;
    unlimit(socket);
    served.add(socket);
    busy.add(socket);
    request.resume(); // bodies are not read here
    response.once("close", () => {
      if (!socket.destroyed) limit(socket);
    });
    const result = await handle(request.method ?? "", request.url ?? "/", socket);
    busy.delete(socket);
    await send(result, request, response).catch(() => socket.destroy());
  });
  const listener = makeListener((socket) => {
    const caller = networkOf(socket.remoteAddress ?? "");
    const admission = open.admit(caller, (one) => !busy.has(one));
    if (typeof admission === "object") admission.evict.destroy();
    if (admission === "none") {
      socket.destroy();
      return;
    }
    open.add(caller, socket);
    socket.on("error", () => socket.destroy());
    socket.once("close", () => {
      unlimit(socket);
      open.delete(caller, socket);
    });
    limit(socket);
    http.emit("connection", socket);
  });
  const accepting = acceptInBatches(listener, fd);
  return {
    fd,
    restart: accepting.restart,
    close: () => {
      isClosed = true;
      accepting.close();
      for (const socket of deadlines.keys()) if (served.has(socket)) socket.end();
    },
  };
}

/** A slow reader holds the values of a whole scrape in memory for this long at most. */
const STREAM_MS = 60_000;

/** The returned function rejects if the client disconnects, is too slow or is evicted. */
function sender() {
  const streams = new FairSet<{ readonly caller: string; end(): void }>(STREAMS_MAX);
  return async (
    { status, contentType, body }: LocalResponse,
    request: IncomingMessage,
    response: ServerResponse,
  ): Promise<void> => {
    response.statusCode = status;
    response.setHeader("content-type", contentType);
    if (typeof body === "string") response.setHeader("content-length", Buffer.byteLength(body));
    if (request.method === "HEAD") return void response.end();
    if (typeof body === "string") return void response.end(body);
    const caller = networkOf(request.socket.remoteAddress ?? "");
    const admission = streams.admit(caller, () => true);
    if (typeof admission === "object") {
      streams.delete(admission.evict.caller, admission.evict);
      admission.evict.end();
    }
    const abort = new AbortController();
    const stream = { caller, end: () => abort.abort() };
    const deadline = setTimeout(stream.end, STREAM_MS);
    streams.add(caller, stream);
    try {
      await sendPieces(body, request, response, { signal: abort.signal });
    } finally {
      clearTimeout(deadline);
      streams.delete(caller, stream);
    }
  };
}

async function sendPieces(
  body: AsyncIterable<string>,
  { headers }: IncomingMessage,
  response: ServerResponse,
  options: { readonly signal: AbortSignal },
): Promise<void> {
  if (!/\bgzip(?!\s*;\s*q=0(?![.\d]*[1-9]))/.test(headers["accept-encoding"] ?? ""))
    return pipeline(yieldingBetween(body), response, options);
  const { createGzip } = await import("node:zlib");
  response.setHeader("content-encoding", "gzip");
  return pipeline(yieldingBetween(body), createGzip({ level: 1 }), response, options);
}

/** Yields to the event loop after each chunk, because gossip runs on this thread. */
async function* yieldingBetween(pieces: AsyncIterable<string>): AsyncGenerator<string> {
  for await (const piece of pieces) {
    yield piece;
    await new Promise((resolve) => setImmediate(resolve));
  }
}
