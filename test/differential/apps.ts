// Apps on loopback that record their requests, and respond as the call prescribes.
import { createServer as createHttp2Server, type ServerHttp2Stream } from "node:http2";
import { type AddressInfo, createServer, type Server, type Socket } from "node:net";
import {
  type AppRequest,
  type AppResponse,
  bare,
  type Call,
  type Message,
  valuesOf,
} from "./call.ts";
import { fieldsOfRaw, headersOf } from "./client.ts";
import { readMessage, responseText } from "./http1-text.ts";

/** Envoy connects from this address where it may choose any endpoint of a service. */
export const ANY_VERSION_SOURCE = "127.0.0.2";
/** Identifies the call, because a mirrored request may arrive after the next call has begun. */
const CALL_FIELD = "x-call";

export interface App {
  readonly service: string;
  readonly version: string;
  /** The service's port. */
  readonly port: number;
  /** As in a Service's port. */
  readonly protocol: string;
}

export const usesHttp2 = (protocol: string): boolean => /^(HTTP2|GRPC)/.test(protocol);

export class Apps {
  /** Overrides the calls' responses for the endpoints of one version. */
  readonly byVersion = new Map<string, AppResponse>();
  readonly #servers: Server[] = [];
  readonly #sockets = new Set<Socket>();
  readonly #calls: { readonly call: Call; readonly requests: AppRequest[] }[] = [];

  /** Returns the call to send, and the list that will receive its requests. */
  expect(call: Call): { readonly call: Call; readonly requests: AppRequest[] } {
    const fields = [...call.request.fields, [CALL_FIELD, String(this.#calls.length)] as const];
    const entry = { call: { ...call, request: { ...call.request, fields } }, requests: [] };
    this.#calls.push(entry);
    return entry;
  }

  /** Returns the loopback port. */
  async listen(app: App, port = 0): Promise<number> {
    const server = usesHttp2(app.protocol)
      ? this.#http2Server(app)
      : createServer({ noDelay: true }, (socket) => this.#serve(app, socket));
    server.on("connection", (socket: Socket) => {
      this.#sockets.add(socket);
      socket.on("close", () => this.#sockets.delete(socket)).on("error", () => socket.destroy());
    });
    this.#servers.push(server);
    await new Promise<void>((resolve) => server.listen(port, "127.0.0.1", resolve));
    return (server.address() as AddressInfo).port;
  }

  close(): void {
    for (const server of this.#servers) server.close();
    for (const socket of this.#sockets) socket.destroy();
  }

  #record(app: App, request: Message, source: string | undefined): AppResponse {
    const entry = this.#calls.at(Number(valuesOf(request, CALL_FIELD)[0] ?? -1));
    if (entry === undefined) throw new Error(`no call has sent ${request.start}`);
    const destination = `${app.service}:${app.port}`;
    const attempt = entry.requests.filter((one) => one.destination === destination).length;
    entry.requests.push({
      ...request,
      fields: request.fields.filter(([name]) => name !== CALL_FIELD),
      destination,
      version: source === ANY_VERSION_SOURCE ? undefined : app.version,
    });
    const { responses } = entry.call;
    return this.byVersion.get(app.version) ?? responses[attempt] ?? responses.at(-1) ?? "nothing";
  }

  #serve(app: App, socket: Socket): void {
    let text = "";
    const onData = (bytes: Buffer): void => {
      text += bytes.toString("latin1");
      const request = app.protocol === "HTTP" ? readMessage(text)?.message : bare(app.protocol);
      if (request === undefined) return;
      socket.off("data", onData);
      const response = this.#record(app, request, socket.remoteAddress);
      if (response === "reset") socket.destroy();
      else if (app.protocol !== "HTTP") socket.end("ok");
      else if (response !== "nothing")
        socket.end(responseText(response, request.start.startsWith("HEAD ")), "latin1");
    };
    socket.on("data", onData);
  }

  #http2Server(app: App): Server {
    const server = createHttp2Server();
    const events: NodeJS.EventEmitter = server; // The types omit the raw headers.
    events.on("stream", (stream: ServerHttp2Stream, head, _, raw: string[]) => {
      const source = stream.session?.socket.remoteAddress;
      let body = "";
      stream.on("error", () => stream.destroy());
      stream.on("data", (bytes: Buffer) => {
        body += bytes.toString("latin1");
      });
      stream.on("end", () => {
        const request = {
          start: `${head[":method"]} ${head[":path"]}`,
          fields: fieldsOfRaw(raw),
          body,
        };
        respondHttp2(stream, this.#record(app, request, source));
      });
    });
    return server;
  }
}

function respondHttp2(stream: ServerHttp2Stream, response: AppResponse): void {
  if (response === "nothing" || stream.destroyed) return;
  if (response === "reset") {
    stream.destroy(new Error("sends RST_STREAM with INTERNAL_ERROR"));
    return;
  }
  const { start, fields, body, interim } = response;
  if (interim)
    stream.additionalHeaders({ ":status": Number(interim.start), ...headersOf(interim.fields) });
  const isTrailer = ([name]: readonly string[]): boolean => name?.startsWith("trailer ") === true;
  const trailers = fields.filter(isTrailer).map(([name, value]) => [name.slice(8), value] as const);
  const head = {
    ":status": Number(start),
    ...headersOf(fields.filter((field) => !isTrailer(field))),
  };
  const options = { endStream: body === "", waitForTrailers: trailers.length > 0, sendDate: false };
  stream.respond(head, options);
  stream.on("wantTrailers", () => stream.sendTrailers(headersOf(trailers)));
  if (stream.writable && !stream.writableEnded) stream.end(Buffer.from(body, "latin1"));
}
