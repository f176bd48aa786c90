// The app of the service `web`. It checks every byte of each call, and echoes it.
import type { IncomingHttpHeaders, IncomingMessage, ServerResponse } from "node:http";
import http2 from "node:http2";
import type { Duplex, Readable } from "node:stream";
import {
  AUTHORIZER_PORT,
  type Call,
  type CallLog,
  HEADER_BYTES,
  idOf,
  messageOf,
  type Peer,
  PORTS,
} from "#test/simulation/world/calls.ts";
import { current } from "#test/simulation/world/kernel/process.ts";
import { ANY } from "#test/simulation/world/kernel/socket.ts";
import { openUdp } from "#test/simulation/world/runtime/globals.ts";
import { http, net, type Socket } from "#test/simulation/world/runtime/net.ts";
import { collect, ignore, type Output, pauseReading, writeResponse } from "./channel.ts";
import { findWrongField, headersOf, trailersOf } from "./fields.ts";
import { reset, WEBSOCKET } from "./stream-client.ts";

const GRPC_STATUSES: Readonly<Record<number, string>> = { 200: "0", 404: "12", 503: "13" };
const SLOW_CHECK_MS = 300;
const HINT = { link: "</a.css>; rel=preload; as=style" };

/** A request and its response, in either version of HTTP. */
interface Exchange extends Output {
  readonly request: Readable;
  readonly address: string | undefined;
  /** The request's headers and trailers. */
  fields(): IncomingHttpHeaders;
  begin(status: number): void;
}

const identityIn = (fields: IncomingHttpHeaders): string =>
  `${fields["x-forwarded-client-cert"] ?? ""}`.replace(/^By=[^;]*;/, "");

export class App {
  readonly #thread = current();
  readonly #log: CallLog;
  readonly #status: () => number;

  /** `status` returns the status of HTTP responses. */
  constructor(log: CallLog, status: () => number) {
    this.#log = log;
    this.#status = status;
    const http1 = http
      .createServer()
      .on("request", (request, response) => this.#serveHttp1(request, response))
      .on("clientError", ({ code }: NodeJS.ErrnoException, socket) => {
        if (code?.startsWith("HPE_") && code !== "HPE_INVALID_EOF_STATE")
          log.corrupted(undefined, `reached the app's HTTP port as invalid HTTP: ${code}`);
        socket.destroy();
      })
      .on("upgrade", ({ headers }, socket) => {
        if (this.#fails(this.#callOf(headers) as Call))
          return void socket.end(
            `HTTP/1.1 ${status()} Error\r\ncontent-length: 0\r\nconnection: close\r\n\r\n`,
          );
        const fields = `connection: upgrade\r\nupgrade: websocket\r\nsec-websocket-accept: ${WEBSOCKET.accept}`;
        socket.write(`HTTP/1.1 101 Switching Protocols\r\n${fields}\r\n\r\n`);
        this.#serveStream(socket, (socket as Socket).remoteAddress);
      });
    const authorizer = http.createServer().on("request", ({ headers }, response) => {
      const call = log.calls[Number(headers["x-call"])];
      response.writeHead(call?.behavior === "admin" ? 403 : 200, { "x-authorized": "yes" });
      this.#thread.after((call?.id ?? 1) % 7 === 0 ? SLOW_CHECK_MS : 0, () => response.end());
    });
    http1.keepAliveTimeout = 0;
    authorizer.keepAliveTimeout = 0;
    const h2 = http2
      .createServer()
      .on("stream", (stream, headers) =>
        this.#serveHttp2(stream as http2.ServerHttp2Stream, headers),
      );
    const listen = (port: number, serve: (socket: Socket) => void) =>
      net
        .createServer({ allowHalfOpen: port !== PORTS.grpc }, (socket) =>
          serve(socket.on("error", ignore)),
        )
        .listen(port);
    listen(PORTS.http, (socket) => http1.emit("connection", socket));
    listen(PORTS.grpc, (socket) => h2.emit("connection", socket));
    listen(PORTS.tcp, (socket) => this.#serveStream(socket, socket.remoteAddress));
    listen(AUTHORIZER_PORT, (socket) => authorizer.emit("connection", socket));
    let isPushing = true;
    const udp = openUdp(ANY, PORTS.udp, (bytes, port, address) => {
      const push = (): void => {
        if (!isPushing) return;
        udp.send(bytes, port, address);
        this.#thread.after(200, push);
      };
      const command = bytes.toString("latin1", 0, 16);
      if (command === "unsubscribe") isPushing = false;
      if (command.endsWith("subscribe")) return push();
      const call = log.calls[idOf(bytes)];
      const reply = () => udp.send(bytes, port, address);
      this.#accept(call, bytes, { address, port });
      if (call?.behavior === "long-poll") this.#thread.after(call.pauseMs, reply);
      else reply();
    });
  }

  #callOf(headers: IncomingHttpHeaders): Call | undefined {
    const call = this.#log.calls[Number(headers["x-call"])];
    call?.seenBy.add(this.#thread.machine);
    return call;
  }

  #fails(call: Call): boolean {
    const fails = this.#status() !== 200;
    call.isAppError ||= fails;
    return fails;
  }

  #accept(call: Call | undefined, bytes: Buffer, peer: Peer): void {
    if (call === undefined || !bytes.equals(call.method === "POST" ? messageOf(call) : Buffer.of()))
      this.#log.corrupted(call, `reached the app as ${bytes.length} wrong bytes`);
    else this.#log.served(call, this.#thread.machine, peer);
  }

  #serveHttp1(request: IncomingMessage, response: ServerResponse): void {
    const call = this.#callOf(request.headers) as Call;
    const { behavior } = call;
    const { socket } = request;
    if (behavior === "early-hints") response.writeEarlyHints(HINT);
    if (behavior === "app-closes") response.setHeader("connection", "close");
    const usual: Response = {
      stream: response.on("error", ignore),
      begin(status) {
        if (status === 304) response.setHeader("content-length", call.bytes);
        response.setHeaders(new Map(Object.entries(headersOf(call)))).statusCode = status;
      },
      finish: (bytes) => response.end(bytes),
    };
    this.#serveRequest(call, {
      ...(RAW_RESPONSES.includes(behavior) ? rawResponse(call, socket) : usual),
      request,
      address: socket.remoteAddress,
      fields: () => ({ ...request.headers, ...request.trailers }),
      abort: () => (call.id % 2 === 0 ? reset(socket) : socket.destroy()),
    });
  }

  #serveHttp2(stream: http2.ServerHttp2Stream, headers: IncomingHttpHeaders): void {
    const call = this.#callOf(headers) as Call;
    const address = stream.session?.socket.remoteAddress;
    const begin = (status: number): void => {
      const trailers = { ...trailersOf(call), "grpc-status": GRPC_STATUSES[status] };
      if (call.behavior === "app-closes") stream.session?.goaway(0, 2 ** 31 - 1);
      stream.on("wantTrailers", () => stream.sendTrailers(trailers));
      stream.respond(
        { ...headersOf(call), ":status": status in GRPC_STATUSES ? 200 : status, date: "-" },
        { waitForTrailers: status in GRPC_STATUSES },
      );
    };
    stream.on("error", ignore).on("trailers", (trailers) => Object.assign(headers, trailers));
    if (stream.closed || stream.destroyed) return;
    if (call.behavior === "early-hints") stream.additionalHeaders({ ":status": 103, ...HINT });
    if (call.flow.transport === "stream") {
      begin(this.#status());
      if (this.#fails(call)) stream.resume().end();
      else this.#serveStream(stream, address);
    } else
      this.#serveRequest(call, {
        ...{ request: stream, stream, address, begin },
        fields: () => headers,
        finish: (bytes) => stream.end(bytes),
        abort: () => reset(stream),
      });
  }

  #serveRequest(call: Call, exchange: Exchange): void {
    const { request, stream, address } = exchange;
    const { behavior } = call;
    const respond = (): void => {
      const status = exchange.fields()["x-fail"] ? 503 : this.#status();
      call.isAppError ||= status !== 200 || behavior === "no-response";
      if (behavior === "no-response") exchange.abort();
      else if (behavior === "no-content" && status === 200) {
        exchange.begin(call.method === "GET" ? 304 : 204);
        exchange.finish(Buffer.of());
      } else writeResponse(call, exchange, () => exchange.begin(status));
    };
    collect(request.on("error", ignore), (body) => {
      if (isReset(request) || behavior === "early-error") return;
      const fields = exchange.fields();
      const wrong = findWrongField(call, fields);
      if (wrong !== undefined) this.#log.corrupted(call, `reached the app with a wrong ${wrong}`);
      this.#accept(call, body, { address, identity: identityIn(fields) });
      if (behavior !== "early-response" && !stream.destroyed) respond();
    });
    if (behavior === "slow-app") pauseReading(request, call);
    if (behavior === "early-response") respond();
    if (behavior === "early-error") {
      exchange.begin(413);
      exchange.finish(Buffer.from("too large"));
    }
  }

  #serveStream(stream: Duplex, address: string | undefined): void {
    const thread = this.#thread;
    let input = Buffer.alloc(0);
    let call: Call | undefined;
    const isLast = () => call?.behavior === "half-close" || call?.behavior === "app-closes";
    const respond = (call: Call) =>
      writeResponse(call, {
        stream,
        finish: (bytes) => (isLast() ? stream.end(bytes) : stream.write(bytes)),
        abort: () => reset(stream),
      });
    stream.on("data", (chunk) => {
      const hadHeader = input.length >= HEADER_BYTES;
      input = Buffer.concat([input, chunk]);
      if (input.length < HEADER_BYTES) return;
      call = this.#log.calls[idOf(input)];
      call?.seenBy.add(thread.machine);
      if (call?.behavior === "slow-app" && !hadHeader) pauseReading(stream, call);
      if (call !== undefined) call.flow.isOpenAtApp = () => thread.isAlive && stream.writable;
      if (input.length < (call?.bytes ?? 0)) return;
      this.#accept(call, input, { address });
      input = Buffer.alloc(0);
      if (call !== undefined && call.behavior !== "half-close") respond(call);
    });
    stream.on("end", () => {
      if (isReset(stream) || call?.isAppError) return;
      if (call?.behavior === "half-close" && input.length === 0) return respond(call);
      if (call?.behavior !== "app-closes" && call !== undefined && call.flow.closedMs === undefined)
        this.#log.corrupted(
          call,
          "was followed by a clean end at the app, which its client never sent",
        );
      stream.end();
    });
  }
}

/** node:http2 emits "end" after a reset too. */
const isReset = (stream: Readable): boolean =>
  "rstCode" in stream && (stream.closed || stream.destroyed);

type Response = Pick<Exchange, "stream" | "begin" | "finish">;

/** The runtime cannot write these. */
const RAW_RESPONSES: readonly Call["behavior"][] = [
  "until-close",
  "trailers",
  "extra-response",
  "malformed-response",
];
const EXTRA_RESPONSE = Buffer.from("HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nextra");

function rawResponse(call: Call, stream: Duplex): Response {
  const block = (fields: object): string =>
    `${Object.entries(fields)
      .map(([name, value]) => `${name}: ${value}\r\n`)
      .join("")}\r\n`;
  const hasExtra = call.behavior === "extra-response";
  const isMalformed = call.behavior === "malformed-response";
  const isChunked = call.behavior === "trailers" || isMalformed;
  const framing = hasExtra
    ? { "content-length": call.bytes }
    : { connection: "close", ...(isChunked && { "transfer-encoding": "chunked" }) };
  const lastChunk = isMalformed ? "\r\nno size\r\n\r\n" : `\r\n0\r\n${block(trailersOf(call))}`;
  call.isAppError ||= isMalformed;
  return {
    stream,
    begin(status) {
      stream.write(`HTTP/1.1 ${status} OK\r\n${block({ ...headersOf(call), ...framing })}`);
      if (isChunked) stream.write(`${call.bytes.toString(16)}\r\n`);
    },
    finish(bytes) {
      stream.write(hasExtra ? Buffer.concat([bytes, EXTRA_RESPONSE]) : bytes);
      if (!hasExtra) stream.end(isChunked ? lastChunk : "");
    },
  };
}
