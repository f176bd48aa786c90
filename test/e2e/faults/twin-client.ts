// The twin's client, for Node: `twin-client ADDRESS`. Holds all CONNECTIONS, and prints their
// ConnectionEvents. After SIGUSR2, each makes its last calls. Nothing retries or times out.
import { spawn } from "node:child_process";
import { once } from "node:events";
import { writeSync } from "node:fs";
import http from "node:http";
import net from "node:net";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import * as grpc from "@grpc/grpc-js";
import { WebSocket } from "ws";
import { framed, frameReader, requestOf, responseOf } from "./checksums.ts";
import {
  CONNECTIONS,
  type ConnectionEvent,
  type ConnectionKind,
  GRPC_METHOD,
  TWIN_PORTS,
} from "./twin-protocol.ts";

const host = process.argv[2] ?? "";
const PAUSE_MS = 400;

interface Events {
  onResponse(response: Buffer): void;
  onLoss(cause: unknown): void;
}
/** Sends call `n` of a connection, counted from 1. Returns the only correct response. */
type Send = (name: string, n: number) => Buffer;

const checksummed =
  (write: (request: Buffer) => unknown): Send =>
  (name, n) => {
    const request = requestOf(`${name} ${n}`, n % 8 === 0 ? 20_000 : 200);
    write(request);
    return responseOf("b", request);
  };

function post(agent: http.Agent, { onResponse, onLoss }: Events): http.ClientRequest {
  return http
    .request({ host, port: TWIN_PORTS.http, agent, method: "POST" }, (response) => {
      const onRefusal = (text: unknown = "") => onLoss(`${response.statusCode} ${text}`);
      if (response.statusCode === 200) response.on("data", frameReader(onResponse));
      else response.on("data", onRefusal).on("end", onRefusal);
      response.on("error", onLoss);
    })
    .on("error", onLoss);
}

/** Starts a program, and returns its standard input. `onMessage` receives its standard error. */
function start(command: string, events: Events, onMessage: (line: string) => void = events.onLoss) {
  const child = spawn("setpriv", ["--pdeathsig", "KILL", ...command.split(" ")]);
  createInterface(child.stdout).on("line", (line) => events.onResponse(Buffer.from(line)));
  createInterface(child.stderr).on("line", onMessage);
  child.on("close", (code) => events.onLoss(`exited with ${code}`));
  return child.stdin.on("error", events.onLoss);
}

const CONNECT: Record<ConnectionKind, (events: Events) => Send> = {
  TCP({ onResponse, onLoss }) {
    const socket = net.connect(TWIN_PORTS.tcp, host).setNoDelay();
    socket.on("data", frameReader(onResponse)).on("error", onLoss);
    socket.on("close", () => onLoss("closed"));
    return checksummed((request) => socket.write(framed(request)));
  },
  WebSocket({ onResponse, onLoss }) {
    const socket = new WebSocket(`ws://${host}:${TWIN_PORTS.http}`);
    socket.on("message", onResponse).on("error", onLoss);
    socket.on("close", (code) => onLoss(`closed with ${code}`));
    const opened = once(socket, "open");
    return checksummed((request) => opened.then(() => socket.send(request), onLoss));
  },
  "gRPC stream"({ onResponse, onLoss }) {
    const options = { "grpc.use_local_subchannel_pool": 1, "grpc.enable_retries": 0 };
    const { path, requestSerialize, responseDeserialize } = GRPC_METHOD;
    const stream = new grpc.Client(
      `ipv4:${host}:${TWIN_PORTS.grpc}`,
      grpc.credentials.createInsecure(),
      options,
    ).makeBidiStreamRequest(path, requestSerialize, responseDeserialize);
    stream.on("data", onResponse).on("error", onLoss);
    return checksummed((request) => stream.write(request));
  },
  POST(events) {
    // Node's default TCP keepalive would end an idle connection after 11 s.
    const agent = new http.Agent({ keepAlive: true, keepAliveMsecs: 7_200_000, maxSockets: 1 });
    return checksummed((request) => post(agent, events).end(framed(request)));
  },
  "streamed POST"(events) {
    const upload = post(new http.Agent(), events);
    return checksummed((request) => upload.write(framed(request)));
  },
  // It prints an error before it reconnects. The counter shows a command that ran twice.
  "redis-cli"(events) {
    const input = start(`redis-cli -h ${host}`, events);
    return (name, n) => {
      input.write(`incr "${process.pid} ${name}"\n`);
      return Buffer.from(`${n}`);
    };
  },
  psql(events) {
    const input = start(`psql -qAtX -h ${host} -U postgres`, events);
    input.write("create temporary sequence calls;\n");
    return (_, n) => {
      input.write("select nextval('calls');\n");
      return Buffer.from(`${n}`);
    };
  },
  // It runs by itself, so a call waits for its next report of progress.
  pgbench({ onResponse, onLoss }) {
    const progress = Buffer.from("progress");
    let isAwaited = false;
    const command = `pgbench -n -f - -T 86400 -P 1 -h ${host} -U postgres postgres`;
    start(command, { onResponse: () => undefined, onLoss }, (line) => {
      if (!line.startsWith("progress")) return onLoss(line);
      if (!isAwaited || line.includes(" 0.0 tps")) return;
      isAwaited = false;
      onResponse(progress);
    }).end(`select repeat('x', 2000);\n\\sleep ${PAUSE_MS} ms\n`);
    return () => {
      isAwaited = true;
      return progress;
    };
  },
};

let opened = 0;
let isEnding = false;
const ending = once(process, "SIGUSR2").then(() => {
  isEnding = true;
});

async function hold({ name, kind, isBusy }: (typeof CONNECTIONS)[number]): Promise<void> {
  let isOver = false;
  let waitMs = 0;
  const report = (is: ConnectionEvent["is"], cause?: unknown): void => {
    const reason = cause && `${new Date().toISOString()} ${cause}`.trim().slice(0, 160);
    if (!isOver) writeSync(1, `${JSON.stringify({ name, is, reason, waitMs })}\n`);
    isOver ||= is !== "open";
  };
  let pending: { readonly expected: Buffer; resolve(): void } | undefined;
  const send = CONNECT[kind]({
    onLoss: (cause) => report("lost", cause),
    onResponse(response) {
      if (pending?.expected.equals(response)) pending.resolve();
      else report("corrupted", `${response.length} bytes: ${response}`);
      pending = undefined;
    },
  });
  let calls = 0;
  const call = () =>
    new Promise<void>((resolve) => {
      if (!isOver) pending = { expected: send(name, ++calls), resolve };
    });
  await call();
  report("open");
  opened++;
  while (isBusy && !isEnding) {
    await sleep(2 * PAUSE_MS * Math.random());
    const isMeasured = opened === CONNECTIONS.length && kind !== "pgbench";
    const startMs = performance.now();
    await call();
    if (isMeasured) waitMs = Math.max(waitMs, Math.round(performance.now() - startMs));
  }
  await ending;
  // Two, because pgbench's first report may cover the time before the signal.
  await call().then(call);
  report("kept");
}

for (const connection of CONNECTIONS) void hold(connection);
