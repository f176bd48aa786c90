// The app of a trial. It records what reaches it, and responds as each request's script says: late,
// with an error, or not at all. Its TCP and UDP ports echo, after the name of its version.
import type { IncomingHttpHeaders, IncomingMessage, ServerResponse } from "node:http";
import http2 from "node:http2";
import { AUTHORIZER_PORT, PORTS } from "#test/simulation/world/calls.ts";
import { current } from "#test/simulation/world/kernel/process.ts";
import { ANY } from "#test/simulation/world/kernel/socket.ts";
import { APPLIANCES, DATABASE } from "#test/simulation/world/place.ts";
import { openUdp } from "#test/simulation/world/runtime/globals.ts";
import { http, net, type Socket } from "#test/simulation/world/runtime/net.ts";
import { collect, ignore } from "#test/simulation/world/traffic/channel.ts";

/** `v1`, `v2` and `v3` run on vm1, vm2 and vm0. `x1` and `x2` run on machines without an agent. */
export type Version = "v1" | "v2" | "v3" | "x1" | "x2";

/** The default is 200 at once, with the request's body. */
export interface Reply {
  readonly status?: number;
  /** Sent without a message, so that a retry policy sees it. */
  readonly grpcStatus?: number;
  readonly headers?: Readonly<Record<string, string>>;
  readonly afterMs?: number;
  /** It resets the connection or stream instead. */
  readonly resets?: boolean;
}

export interface Arrival {
  readonly version: Version;
  readonly path: string;
  readonly headers: IncomingHttpHeaders;
  readonly body: string;
  readonly atMs: number;
  /** Equal for the requests of one connection. */
  readonly connection: string;
  /** When the app responded, or saw that its client had gone. */
  endedMs?: number;
}

/** `attempt` counts from 0. */
export type Script = Reply | ((arrival: Arrival & { attempt: number }) => Reply);

export interface Exchange {
  readonly script: Script;
  readonly arrivals: Arrival[];
  /** What reached the service `authorizer`: checks and mirrored copies. */
  readonly copies: Arrival[];
}

export interface AppState {
  /** By the header `x-call`. */
  readonly exchanges: ReadonlyMap<string, Exchange>;
  /** These versions fail their probes. */
  readonly unready: ReadonlySet<Version>;
  /** The other requests to `authorizer`: probes and exported spans. */
  readonly others: Arrival[];
  /** The open connections of the TCP ports. */
  readonly sockets: Set<Socket>;
  /** The app repeats its reply to each datagram after these times. */
  readonly laterRepliesMs: readonly number[];
  appPort(port: number): number;
}

export const SPARE_PORT = 6_000;
const ECHO_PORTS = [PORTS.tcp, DATABASE.port, SPARE_PORT, APPLIANCES.port];
const AUTHORIZER_PORTS = [AUTHORIZER_PORT, DATABASE.probePort, APPLIANCES.probePort];
export const SITE_PORTS = [PORTS.http, PORTS.grpc, PORTS.udp, ...ECHO_PORTS, ...AUTHORIZER_PORTS];

export class SiteApp {
  readonly #thread = current();
  readonly #version: Version;
  readonly #state: AppState;

  constructor(version: Version, state: AppState) {
    this.#version = version;
    this.#state = state;
    const listen = (port: number, serve: (socket: Socket) => void, allowHalfOpen = false) =>
      net
        .createServer({ allowHalfOpen }, (socket) => serve(socket.on("error", ignore)))
        .listen(state.appPort(port));
    const serveWith = (listener: (request: IncomingMessage, response: ServerResponse) => void) => {
      const server = Object.assign(http.createServer(), { keepAliveTimeout: 0 });
      server.on("request", listener).on("clientError", (_, socket) => socket.destroy());
      return (socket: Socket) => server.emit("connection", socket);
    };
    listen(PORTS.http, serveWith(this.#serveHttp1));
    listen(PORTS.grpc, (socket) =>
      http2.createServer().on("stream", this.#serveGrpc).emit("connection", socket),
    );
    const authorizer = serveWith(this.#serveAuthorizer);
    for (const port of AUTHORIZER_PORTS) listen(port, authorizer);
    for (const port of ECHO_PORTS) listen(port, this.#echo, true);
    const udp = openUdp(ANY, state.appPort(PORTS.udp), (bytes, port, address) => {
      const message = Buffer.concat([Buffer.from(`${version}${port} `), bytes]);
      const reply = () => udp.send(message, port, address);
      reply();
      for (const ms of state.laterRepliesMs) this.#thread.after(ms, reply);
    });
  }

  #arrive(path: string, headers: IncomingHttpHeaders, body: Buffer, port?: number): Arrival {
    const version = this.#version;
    const atMs = this.#thread.machine.scheduler.nowMs;
    const connection = `${version}:${port}`;
    return { version, path, headers, body: body.toString("latin1"), atMs, connection };
  }

  /** Records the arrival, and calls `respond` when its script says so. */
  #run(arrival: Arrival, respond: (reply: Reply) => void): void {
    const exchange = this.#state.exchanges.get(`${arrival.headers["x-call"]}`);
    const attempt = (exchange?.arrivals.push(arrival) ?? 1) - 1;
    const script = exchange?.script ?? {};
    const reply = typeof script === "function" ? script({ ...arrival, attempt }) : script;
    this.#thread.after(reply.afterMs ?? 0, () => {
      this.#end(arrival);
      respond(reply);
    });
  }

  #end(arrival: Arrival): void {
    arrival.endedMs ??= this.#thread.machine.scheduler.nowMs;
  }

  readonly #serveHttp1 = (request: IncomingMessage, response: ServerResponse): void => {
    const socket = request.socket as unknown as Socket;
    response.on("error", ignore);
    collect(request.on("error", ignore), (body) => {
      const arrival = this.#arrive(`${request.url}`, request.headers, body, socket.remotePort);
      const onClose = () => this.#end(arrival);
      socket.once("close", onClose);
      this.#run(arrival, ({ status = 200, headers, resets }) => {
        socket.off("close", onClose);
        if (socket.destroyed) return;
        const fields = { "content-type": "text/plain", "content-length": body.length, ...headers };
        if (resets) socket.resetAndDestroy();
        else response.writeHead(status, fields).end(body);
      });
    });
  };

  readonly #serveGrpc = (stream: http2.ServerHttp2Stream, headers: IncomingHttpHeaders): void => {
    const port = stream.session?.socket.remotePort;
    collect(stream.on("error", ignore), (body) => {
      if (stream.closed || stream.destroyed) return;
      const arrival = this.#arrive(`${headers[":path"]}`, headers, body, port);
      stream.once("close", () => this.#end(arrival));
      this.#run(arrival, ({ status = 200, grpcStatus, headers }) => {
        if (stream.closed || stream.destroyed) return;
        const head = {
          ":status": status,
          "content-type": "application/grpc",
          date: "-",
          ...headers,
        };
        if (grpcStatus !== undefined)
          return stream.respond({ ...head, "grpc-status": grpcStatus }, { endStream: true });
        stream.on("wantTrailers", () => stream.sendTrailers({ "grpc-status": "0" }));
        stream.respond(head, { waitForTrailers: true });
        stream.end(body);
      });
    });
  };

  /** As an authorizer, it denies /admin, fails on /broken, and never responds to /silent. */
  readonly #serveAuthorizer = (request: IncomingMessage, response: ServerResponse): void => {
    const { exchanges, others, unready } = this.#state;
    collect(request.on("error", ignore), (body) => {
      const arrival = this.#arrive(`${request.url}`, request.headers, body);
      const exchange = exchanges.get(`${request.headers["x-call"]}`);
      (exchange?.copies ?? others).push(arrival);
      if (arrival.path === "/silent") return;
      const fails = unready.has(this.#version) || arrival.path === "/broken";
      const status = arrival.path === "/admin" ? 403 : 200;
      response.writeHead(fails ? 503 : status, { "x-authorized": "yes" }).end();
    });
  };

  readonly #echo = (socket: Socket): void => {
    const { sockets } = this.#state;
    sockets.add(socket.on("close", () => sockets.delete(socket)));
    socket.once("data", () => socket.write(this.#version)).pipe(socket);
  };
}
