// Small HTTP servers of the main thread, for the admin socket and the metrics port, on listening sockets of ours
// (listening-socket.ts), so that a successor can be given them. It loads the runtime's HTTP server, which takes 20 ms: a start imports it
// when traffic flows.
import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import { createServer as createListener, type Server, type Socket } from "node:net";
import { pipeline } from "node:stream/promises";
import { FairSet } from "../../base/fair-set.ts";
import { networkOf } from "../../base/net/ip-text.ts";

export interface LocalResponse {
  readonly status: number;
  readonly contentType: string;
  /** Pieces are sent as the client reads them. */
  readonly body: string | AsyncIterable<string>;
}
export type LocalHandler = (
  method: string,
  target: string,
  socket: Socket,
) => LocalResponse | Promise<LocalResponse>;

/** Makes the listener. It calls `accept` for each connection that may send requests. */
export type MakeListener = (accept: (socket: Socket) => void) => Server;

export interface LocalServer {
  /** The listening socket. */
  readonly fd: number;
  /** Accepts no more and ends idle connections: who keeps one would go on talking to a process that is not the agent any more. What is
   *  asked already is answered, and so is who has connected and not asked yet: the question may be on its way. A unix socket's path
   *  stays: it may be a successor's. */
  close(): void;
}

/** From the connection, or the last answer, to a whole request. */
const REQUEST_MS = 5_000;
/** One more ends the oldest of the address that has most, unless its answer is still being made. */
const CONNECTIONS_MAX = 64;
/** Answers in pieces, each of which holds a whole scrape in memory. One more ends the oldest of the address that has most. */
const STREAMS_MAX = 8;

/** On a listening socket, which is the server's from here on. This runtime's HTTP server listens on no file descriptor, but its
 *  connections may come from a listener that does. Its own time-outs do not run for those: the deadline here does. */
export function serveLocally(
  fd: number,
  handle: LocalHandler,
  makeListener: MakeListener = createListener,
): LocalServer {
  /** Of connections that wait for a request. */
  const deadlines = new Map<Socket, ReturnType<typeof setTimeout>>();
  /** Those that have had an answer, and could do without another. */
  const served = new WeakSet<Socket>();
  const open = new FairSet<Socket>(CONNECTIONS_MAX);
  /** Those whose answer is being made. */
  const busy = new WeakSet<Socket>();
  const send = sender();
  let isClosed = false;
  const limit = (socket: Socket): void => {
    if (isClosed && served.has(socket)) socket.end();
    else
      deadlines.set(
        socket,
        setTimeout(() => socket.destroy(), REQUEST_MS),
      );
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
  listener.listen({ fd });
  return {
    fd,
    close: () => {
      isClosed = true;
      listener.close();
      for (const socket of deadlines.keys()) if (served.has(socket)) socket.end();
    },
  };
}

/** A slow reader holds the values of a whole scrape in memory for this long at most. */
const STREAM_MS = 60_000;

/** The returned function rejects if the client leaves, is too slow, or must make room. */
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

/** Gossip runs on this thread, so it gets a turn after each piece. */
async function* yieldingBetween(pieces: AsyncIterable<string>): AsyncGenerator<string> {
  for await (const piece of pieces) {
    yield piece;
    await new Promise((resolve) => setImmediate(resolve));
  }
}
