// The app of the service `web`. It checks every byte of each call, and echoes it.
import type { IncomingMessage, ServerResponse } from "node:http";
import http2 from "node:http2";
import type { Readable } from "node:stream";
import {
  type Call,
  type CallLog,
  grpcMessageOf,
  HEADER_BYTES,
  idOf,
  messageOf,
  PORTS,
} from "./calls.ts";
import { current } from "./kernel/process.ts";
import { ANY } from "./kernel/socket.ts";
import { openUdp } from "./runtime/globals.ts";
import { http, net, type Socket } from "./runtime/net.ts";

/** Every tenth call takes up to this long, so that faults meet calls in flight. */
const SLOW_MS = 800;

const GRPC_STATUSES: Readonly<Record<number, string>> = { 200: "0", 404: "12", 503: "13" };

export function collect(stream: Readable, onEnd: (bytes: Buffer) => void): void {
  const chunks: Buffer[] = [];
  stream.on("data", (chunk) => chunks.push(chunk)).on("end", () => onEnd(Buffer.concat(chunks)));
}

const ignore = (): void => {};

export class App {
  readonly #thread = current();
  readonly #log: CallLog;
  readonly #status: () => number;

  /** `status` returns the status of HTTP responses. */
  constructor(log: CallLog, status: () => number) {
    this.#log = log;
    this.#status = status;
    const web = http.createServer((request: IncomingMessage, response: ServerResponse) =>
      this.#serveHttp(request, response),
    );
    web.keepAliveTimeout = 0;
    const grpc = http2
      .createServer()
      .on("stream", (stream, headers) =>
        this.#serveGrpc(stream as http2.ServerHttp2Stream, headers),
      );
    net.createServer((socket) => web.emit("connection", socket)).listen(PORTS.http);
    net
      .createServer((socket) => grpc.emit("connection", socket.on("error", ignore)))
      .listen(PORTS.grpc);
    net.createServer({ allowHalfOpen: true }, (socket) => this.#serveTcp(socket)).listen(PORTS.tcp);
    const udp = openUdp(ANY, PORTS.udp, (bytes, port, address) => {
      if (this.#accept(idOf(bytes), bytes, messageOf)) udp.send(bytes, port, address);
    });
  }

  #accept(id: unknown, bytes: Buffer, expected: (call: Call) => Buffer): Call | undefined {
    const call = this.#log.calls[Number(id)];
    if (call === undefined || !bytes.equals(expected(call))) {
      this.#log.corrupted(`the app received ${bytes.length} wrong bytes as call ${id}`);
      return undefined;
    }
    this.#log.served(call, this.#thread.machine);
    return call;
  }

  #later(respond: () => void): void {
    const { random } = this.#thread.process;
    this.#thread.after(random.unit() < 0.1 ? random.unit() * SLOW_MS : 1, respond);
  }

  #serveHttp(request: IncomingMessage, response: ServerResponse): void {
    collect(request.on("error", ignore), (body) => {
      const call = this.#accept(
        request.headers["x-call"],
        body,
        request.method === "POST" ? messageOf : () => Buffer.alloc(0),
      );
      if (call === undefined) return;
      response.statusCode = this.#status();
      call.isAppError ||= response.statusCode !== 200;
      const message = messageOf(call);
      // Some responses are chunked, and pause after their first bytes.
      const firstBytes = call.id % 3 === 0 ? HEADER_BYTES : 0;
      if (firstBytes > 0) response.write(message.subarray(0, firstBytes));
      this.#later(() => response.end(message.subarray(firstBytes)));
    });
  }

  #serveGrpc(stream: http2.ServerHttp2Stream, headers: http2.IncomingHttpHeaders): void {
    collect(stream.on("error", ignore), (body) => {
      const call = stream.closed ? undefined : this.#accept(headers["x-call"], body, grpcMessageOf);
      if (call === undefined) return;
      const status = GRPC_STATUSES[this.#status()];
      call.isAppError ||= status !== "0";
      this.#later(() => {
        if (stream.closed || stream.destroyed) return;
        stream.respond(
          { "content-type": "application/grpc", date: "-" },
          { waitForTrailers: true },
        );
        stream.on("wantTrailers", () => stream.sendTrailers({ "grpc-status": status })).end(body);
      });
    });
  }

  #serveTcp(socket: Socket): void {
    let input = Buffer.alloc(0);
    let call: Call | undefined;
    socket.on("error", ignore).on("data", (chunk) => {
      input = Buffer.concat([input, chunk]);
      if (input.length < HEADER_BYTES) return;
      call = this.#log.calls[idOf(input)];
      if (input.length < (call?.bytes ?? 0)) return;
      const message = input;
      input = Buffer.alloc(0);
      if (this.#accept(call?.id, message, messageOf)) this.#later(() => socket.write(message));
    });
    socket.on("end", () => {
      if (call?.flow.isClosedByClient === false)
        this.#log.corrupted(
          `the app's connection ended cleanly after call ${call.id}, but its client did not end it`,
        );
      socket.end();
    });
  }
}
