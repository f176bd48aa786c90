// A client of the service `web`. It checks every byte of the response, and
// never retries. Most clients wait for ever, so a call that hangs stays visible.
import dns from "dns-packet";
import { within } from "#agent/base/clock.ts";
import {
  type Call,
  type CallLog,
  type Client,
  type Flow,
  GATEWAY_PORT_OFFSET,
  HEADER_BYTES,
  idOf,
  MESSAGE_BYTES_MAX,
  messageOf,
  PORTS,
} from "#test/simulation/world/calls.ts";
import type { Machine } from "#test/simulation/world/kernel/machine.ts";
import { current } from "#test/simulation/world/kernel/process.ts";
import { ANY } from "#test/simulation/world/kernel/socket.ts";
import { RESOLVER } from "#test/simulation/world/mesh.ts";
import { openUdp } from "#test/simulation/world/runtime/globals.ts";
import {
  type Behavior,
  type CallBehavior,
  OF_CALLS,
  OF_CONNECTIONS,
  PAUSES_MS,
  type Transport,
} from "./behaviors.ts";
import type { Channel, Done, Target } from "./channel.ts";
import { http1Channel, http2Channel } from "./http-client.ts";
import { StreamChannel } from "./stream-client.ts";

const SLOW_MS = 700;
const IDLE_MS_MAX = 30_000;
const BURST_CALLS = 8;
const DATAGRAM_TIMEOUT_MS = 1_000;
/** docs/reference/limits.md#udp */
const DATAGRAM_BYTES_MAX = 65_479;
/** The share of connections and of calls that has one enabled behavior. */
const SHARES = { connection: 0.15, call: 0.015 };
const NAMES = ["web", "web.default", "WEB.default.mesh", "web.default.svc.cluster.local."];

const unit = (): number => current().process.random.unit();
const anyOf = <T>(list: readonly T[]) => list[Math.floor(unit() * list.length)] as T;
/** Returns each item with the probability `share`. */
const perhaps = <T>(list: readonly T[], share: number) => list[Math.floor(unit() / share)];

function udpChannel({ host, port }: Target): Channel {
  const waiting = new Map<number, Done>();
  const socket = openUdp(ANY, 0, (bytes, ...from) =>
    waiting.get(idOf(bytes))?.(`${from}` === `${port},${host}` ? bytes : `a reply from ${from}`),
  );
  return {
    close: socket.close,
    send(call, done) {
      waiting.set(call.id, done);
      current().after(call.pauseMs + DATAGRAM_TIMEOUT_MS, () => done("no reply"));
      socket.send(messageOf(call), port, host);
    },
  };
}

const CHANNELS: Record<Transport, (target: Target) => Channel> = {
  http1: http1Channel,
  http2: http2Channel,
  stream: (target) => new StreamChannel(target),
  udp: udpChannel,
};

/** Asks twice, as glibc does. */
export async function resolve(name: string): Promise<string | undefined> {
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
  readonly behaviors: readonly Behavior[];
  readonly gateway: Machine;
  readonly endpoints: readonly Machine[];
  readonly outside: Machine;
  isStopped(): boolean;
  fail(message: string): void;
}

export async function runClient(client: Client, deps: ClientDeps): Promise<void> {
  const isAtGateway = client.as === "gateway";
  const port = PORTS[client.protocol] + (isAtGateway ? GATEWAY_PORT_OFFSET : 0);
  let resolved: string | undefined;
  while (!deps.isStopped()) {
    const flow = beginFlow(client, deps);
    const address = (isAtGateway ? deps.gateway : flow.server)?.address;
    // Like most runtimes, it caches the address.
    if (address === undefined && (resolved === undefined || unit() < 0.1))
      resolved = await resolve("web.default.mesh");
    const host = address ?? resolved;
    if (client.pushPauseMsMax !== undefined && host !== undefined)
      return subscribe(host, port, client.pushPauseMsMax, deps);
    const authority = `${flow.name}:${port}`;
    const channel: Channel =
      host === undefined
        ? { send: (_, done) => done("the name does not resolve"), close() {} }
        : CHANNELS[flow.transport]({ host, port, authority, flow, log: deps.log });
    await runFlow(flow, channel, deps, flow.transport !== "stream" && host !== undefined);
  }
}

async function subscribe(
  host: string,
  port: number,
  pauseMsMax: number,
  deps: ClientDeps,
): Promise<void> {
  const thread = current();
  const { scheduler, name } = thread.machine;
  let lastMs = scheduler.nowMs;
  const socket = openUdp(ANY, 0, () => {
    lastMs = scheduler.nowMs;
  });
  socket.send(Buffer.from("subscribe"), port, host);
  while (!deps.isStopped()) {
    if (scheduler.nowMs - lastMs > pauseMsMax)
      return deps.fail(`a subscriber on ${name} received nothing for ${pauseMsMax} ms`);
    await thread.sleep(200);
  }
  socket.send(Buffer.from("unsubscribe"), port, host);
}

function beginFlow(client: Client, deps: ClientDeps): Flow {
  const { machine } = current();
  const { protocol, as } = client;
  const enabled = OF_CONNECTIONS.filter((one) => deps.behaviors.includes(one));
  const behavior = perhaps(enabled, SHARES.connection);
  const isStream = protocol === "tcp" || behavior === "streaming";
  const version = protocol === "grpc" || behavior === "h2c" ? "http2" : "http1";
  const transport = protocol === "udp" ? protocol : isStream ? "stream" : version;
  const flow = { client, machine, transport, startMs: machine.scheduler.nowMs } as const;
  if (as === "gateway") return { ...flow, name: "web.example" };
  const to = (server: Machine) => ({ ...flow, server, name: server.address });
  if (behavior === "external") return { ...to(deps.outside), isExternal: true };
  const isDirect = as === "plaintext" || behavior === "by-address";
  return isDirect ? to(anyOf(deps.endpoints)) : { ...flow, name: anyOf(NAMES) };
}

/** Returns when the client needs a new connection. */
async function runFlow(
  flow: Flow,
  channel: Channel,
  deps: ClientDeps,
  survivesFailures: boolean,
): Promise<void> {
  const thread = current();
  const { callsPerConnection, whenSlow } = flow.client;
  const close = (): void => {
    deps.log.closed(flow);
    channel.close();
  };
  const abort = (calls: readonly Call[]): void => {
    for (const call of calls) deps.log.open.delete(call);
    close();
  };
  for (let calls = 0; calls < callsPerConnection && !deps.isStopped(); calls++) {
    const call = beginCall(flow, deps);
    const all = [call, ...beginBurst(call, deps)];
    const ended = Promise.all(all.map((one) => makeCall(one, channel, deps.log))).then(
      ([first]) => first,
    );
    const waits = whenSlow === "wait" || flow.transport === "udp";
    const isSuccess = await (waits ? ended : within(thread, SLOW_MS, ended));
    if (isSuccess === undefined && whenSlow === "abort") return abort(all);
    if (isSuccess === undefined) return void ended.then(close);
    await thread.sleep(unit() * longestPauseAfter(call));
    const hasEnded = call.behavior === "half-close" || call.behavior === "app-closes";
    if (!survivesFailures && (!isSuccess || hasEnded)) break;
  }
  close();
}

const beginBurst = ({ behavior, flow }: Call, deps: ClientDeps): Call[] =>
  behavior === "burst" ? Array.from({ length: BURST_CALLS }, () => beginCall(flow, deps)) : [];

const longestPauseAfter = ({ behavior, flow: { client } }: Call): number =>
  behavior === "then-idle" ? IDLE_MS_MAX : 2 * client.everyMs * client.connections;

function beginCall(flow: Flow, { log, behaviors }: ClientDeps): Call {
  const { transport, client } = flow;
  const possible = Object.entries<readonly Transport[]>(OF_CALLS)
    .flatMap(([name, transports]) => (transports.includes(transport) ? (name as CallBehavior) : []))
    .filter((name) => behaviors.includes(name) && (name !== "head" || client.protocol === "http"))
    .filter((name) => name !== "extra-response" || !flow.isExternal);
  const behavior = perhaps(possible, SHARES.call);
  const isLarge = /large$|slow-(app|client)|early-error/.test(`${behavior}`);
  const bytesMax = transport === "udp" ? DATAGRAM_BYTES_MAX : MESSAGE_BYTES_MAX;
  const needsBody = /upload|client-aborts|early-[re]|expect|trailers/.test(`${behavior}`);
  const mayGet = client.protocol === "http" && transport !== "stream" && !needsBody;
  return log.begin({
    flow,
    behavior,
    method: behavior === "head" ? "HEAD" : mayGet && unit() < 0.5 ? "GET" : "POST",
    bytes: HEADER_BYTES + Math.floor(unit() ** 2 * ((isLarge ? bytesMax : 2_000) - HEADER_BYTES)),
    pauseMs: unit() * ((behavior && PAUSES_MS[behavior]) ?? 0),
  });
}

/** Returns whether it succeeded. */
async function makeCall(call: Call, channel: Channel, log: CallLog): Promise<boolean> {
  if (call.behavior === "client-aborts") log.open.delete(call);
  const result = await new Promise<Buffer | string>((done) => channel.send(call, done));
  const failure = typeof result === "string" ? result : undefined;
  if (typeof result !== "string" && log.open.has(call) && !result.equals(messageOf(call)))
    log.corrupted(call, `has a response of ${result.length} wrong bytes, instead of ${call.bytes}`);
  log.end(call, failure);
  return failure === undefined;
}
