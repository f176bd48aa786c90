// A client of the service `web`. It checks every byte of the response, and
// never retries. Most clients wait for ever, so a call that hangs stays visible.
import http2 from "node:http2";
import dns from "dns-packet";
import { within } from "#agent/base/clock.ts";
import { collect } from "./app.ts";
import {
  type Call,
  type CallLog,
  type Client,
  type Flow,
  GATEWAY_PORT_OFFSET,
  grpcMessageOf,
  HEADER_BYTES,
  idOf,
  MESSAGE_BYTES_MAX,
  messageOf,
  PORTS,
  type Protocol,
} from "./calls.ts";
import { current } from "./kernel/process.ts";
import { ANY } from "./kernel/socket.ts";
import { RESOLVER } from "./mesh.ts";
import { openUdp } from "./runtime/globals.ts";
import { http, net } from "./runtime/net.ts";

const SLOW_MS = 700;
const DATAGRAM_TIMEOUT_MS = 1_000;
/** A peer that lost power sends nothing, so even without a mesh only keepalive ends the wait. */
const KEEPALIVE_MS = 60_000;

interface Target {
  readonly host: string;
  readonly port: number;
  readonly authority: string;
}

/** Receives the response's message, or the reason for a failure. */
type Done = (result: Buffer | string) => void;

interface Channel {
  send(call: Call, done: Done): void;
  close(): void;
}

const connect = (target: Target) => net.connect(target).setKeepAlive(true, KEEPALIVE_MS);
const reasonOf = (error: NodeJS.ErrnoException): string => error.code ?? error.message;

function httpChannel({ authority, ...target }: Target): Channel {
  const agent = new http.Agent({ keepAlive: true, keepAliveMsecs: KEEPALIVE_MS });
  return {
    close: () => agent.destroy(),
    send(call, done) {
      const headers = { host: authority, "x-call": call.id };
      http
        .request({ ...target, agent, headers, method: call.method, path: "/echo" })
        .on("socket", (socket) => socket.setKeepAlive(true, KEEPALIVE_MS))
        .on("error", (error) => done(reasonOf(error)))
        .on("response", (response) => {
          const { statusCode } = response.on("error", (error) => done(reasonOf(error)));
          const textOf = (body: Buffer) =>
            call.isAppError ? "from the app" : body.toString("utf8", 0, 120).trim();
          collect(response, (body) =>
            done(statusCode === 200 ? body : `${statusCode} ${textOf(body)}`),
          );
        })
        .end(call.method === "POST" ? messageOf(call) : undefined);
    },
  };
}

function grpcChannel(target: Target): Channel {
  let session: http2.ClientHttp2Session | undefined;
  const send: Channel["send"] = (call, done) => {
    if (session === undefined || session.closed || session.destroyed)
      session = http2
        .connect(`http://${target.authority}`, { createConnection: () => connect(target) })
        .on("error", () => {});
    const fields = {
      ":method": "POST",
      ":path": "/web.Web/Echo",
      "content-type": "application/grpc",
      te: "trailers",
    };
    const stream = session.request({ ...fields, "x-call": call.id });
    const seen: http2.IncomingHttpHeaders = {};
    let body: Buffer = Buffer.alloc(0);
    for (const event of ["response", "trailers"])
      stream.on(event, (headers) => Object.assign(seen, headers));
    collect(stream, (bytes) => {
      body = bytes.subarray(5);
    });
    stream.on("error", (error) => Object.assign(seen, { "grpc-message": reasonOf(error) }));
    stream.on("close", () => {
      // gRPC's transparent retry (gRFC A6).
      if (stream.rstCode === http2.constants.NGHTTP2_REFUSED_STREAM && !call.flow.isClosedByClient)
        send(call, done);
      else
        done(
          seen["grpc-status"] === "0"
            ? body
            : `grpc-status ${seen["grpc-status"]} ${seen["grpc-message"]}`,
        );
    });
    stream.end(grpcMessageOf(call));
  };
  return { send, close: () => session?.destroy() };
}

function tcpChannel(target: Target, flow: Flow, log: CallLog): Channel {
  const socket = connect(target);
  let input = Buffer.alloc(0);
  let failure: string | undefined;
  let check = (): void => {};
  socket.on("data", (chunk) => {
    input = Buffer.concat([input, chunk]);
    check();
  });
  const fail = (reason: string): void => {
    failure = reason;
    check();
  };
  socket.on("error", (error) => fail(reasonOf(error)));
  socket.on("end", () => {
    if (!flow.isClosedByClient && flow.last !== undefined)
      log.corrupted(
        `the client's connection ended cleanly after call ${flow.last.id}, but the app did not end it`,
      );
    fail("EOF");
  });
  return {
    close: () => socket.destroy(),
    send(call, done) {
      check = () => {
        if (input.length < call.bytes && failure === undefined) return;
        done(failure ?? input);
        input = Buffer.alloc(0);
      };
      check();
      if (failure === undefined) socket.write(messageOf(call));
    },
  };
}

function udpChannel({ host, port }: Target): Channel {
  const waiting = new Map<number, Done>();
  const socket = openUdp(ANY, 0, (bytes, ...from) =>
    waiting.get(idOf(bytes))?.(`${from}` === `${port},${host}` ? bytes : `a reply from ${from}`),
  );
  return {
    close: socket.close,
    send(call, done) {
      waiting.set(call.id, done);
      current().after(DATAGRAM_TIMEOUT_MS, () => done("no reply"));
      socket.send(messageOf(call), port, host);
    },
  };
}

const CHANNELS: Record<Protocol, typeof tcpChannel> = {
  http: httpChannel,
  grpc: grpcChannel,
  tcp: tcpChannel,
  udp: udpChannel,
};

/** Asks twice, as glibc does. */
async function resolve(name: string): Promise<string | undefined> {
  const { promise, resolve } = Promise.withResolvers<string | undefined>();
  const socket = openUdp(ANY, 0, (bytes) =>
    resolve((dns.decode(bytes).answers?.[0] as dns.StringAnswer | undefined)?.data),
  );
  const ask = () =>
    socket.send(dns.encode({ id: 1, questions: [{ type: "A", name }] }), 53, RESOLVER);
  const timers = [ask, ask, () => resolve(undefined)].map((task, i) =>
    current().after(i * DATAGRAM_TIMEOUT_MS, task),
  );
  const address = await promise;
  for (const timer of timers) timer.cancel();
  socket.close();
  return address;
}

export interface ClientDeps {
  readonly log: CallLog;
  /** Where a client without an agent connects. The others resolve the service's name. */
  readonly address: string | undefined;
  isStopped(): boolean;
}

export async function runClient(client: Client, deps: ClientDeps): Promise<void> {
  const { machine, process } = current();
  const { protocol, as } = client;
  const port = PORTS[protocol] + (as === "gateway" ? GATEWAY_PORT_OFFSET : 0);
  const authority = `${as === "gateway" ? "web.example" : "web"}:${port}`;
  let host = deps.address;
  while (!deps.isStopped()) {
    const flow: Flow = { client, machine, isClosedByClient: false };
    // Like most runtimes, it caches the address.
    if (deps.address === undefined && (host === undefined || process.random.unit() < 0.1))
      host = await resolve("web.default.mesh");
    const channel: Channel =
      host === undefined
        ? { send: (_, done) => done("the name does not resolve"), close() {} }
        : CHANNELS[protocol]({ host, port, authority }, flow, deps.log);
    await runFlow(flow, channel, deps, protocol !== "tcp" && host !== undefined);
  }
}

/** Returns when the client needs a new connection. */
async function runFlow(
  flow: Flow,
  channel: Channel,
  deps: ClientDeps,
  survivesFailures: boolean,
): Promise<void> {
  const thread = current();
  const { protocol, everyMs, connections, callsPerConnection, whenSlow } = flow.client;
  const close = (): void => {
    flow.isClosedByClient = true;
    channel.close();
  };
  for (let calls = 0; calls < callsPerConnection && !deps.isStopped(); calls++) {
    const call = beginCall(flow, deps.log);
    const ended = makeCall(call, channel, deps.log);
    const isSuccess = await (whenSlow === "wait" || protocol === "udp"
      ? ended
      : within(thread, SLOW_MS, ended));
    if (isSuccess === undefined) {
      if (whenSlow === "reconnect") return void ended.then(close);
      deps.log.open.delete(call);
      break;
    }
    await thread.sleep(2 * everyMs * connections * thread.process.random.unit());
    if (!isSuccess && !survivesFailures) break;
  }
  close();
}

function beginCall(flow: Flow, log: CallLog): Call {
  const { random } = current().process;
  const { protocol } = flow.client;
  const isLarge = protocol !== "udp" && random.unit() < 0.01;
  const bytes = HEADER_BYTES + Math.floor(random.unit() * (isLarge ? MESSAGE_BYTES_MAX : 1_200));
  return log.begin(flow, protocol === "http" && random.unit() < 0.5 ? "GET" : "POST", bytes);
}

/** Returns whether it succeeded. */
async function makeCall(call: Call, channel: Channel, log: CallLog): Promise<boolean> {
  const result = await new Promise<Buffer | string>((done) => channel.send(call, done));
  const failure = typeof result === "string" ? result : undefined;
  if (typeof result !== "string" && log.open.has(call) && !result.equals(messageOf(call)))
    log.corrupted(
      `the client received ${result.length} wrong bytes for call ${call.id} of ${call.bytes} bytes`,
    );
  log.end(call, failure);
  return failure === undefined;
}
