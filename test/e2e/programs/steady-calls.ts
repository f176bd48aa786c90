// A client that makes calls of several kinds, one after another, under Node: `steady-calls.mjs JOB`.
// It never retries. It prints `NAME ok REPLY` or `NAME failed: REASON` for each call, until the file
// `stop` exists, and then `NAME ended`.
import { createSocket, type Socket } from "node:dgram";
import { lookup } from "node:dns/promises";
import { once } from "node:events";
import { existsSync } from "node:fs";
import { Agent, get } from "node:http";
import { connect } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";

export interface SteadyCall {
  readonly name: string;
  /** `closed`: the port must not respond to a request in plaintext. */
  readonly kind: "http" | "tcp" | "udp" | "closed";
  readonly host: string;
  readonly port: number;
  /** For `http` and `udp`: all calls share a connection or a flow. */
  readonly isReused?: boolean;
  readonly path?: string;
  /** Default 200. */
  readonly status?: number;
}

export interface CallsJob {
  readonly calls: readonly SteadyCall[];
  readonly stop: string;
}

const PAUSE_MS = 100;
/** Longer than any pause of a busy machine. It only ends the wait for a lost call. */
const LOST_MS = 20_000;
const job = JSON.parse(process.argv[2] ?? "") as CallsJob;
const pool = new Agent({ keepAlive: true });
const flows = new Map<string, Socket>();

async function callHttp({ host, port, path, status = 200, isReused }: SteadyCall) {
  const [response] = await once(
    get({ host, port, path, agent: isReused ? pool : false }),
    "response",
  );
  await response.toArray();
  if (response.statusCode !== status) throw new Error(`status ${response.statusCode}`);
  return String(response.headers["x-instance"] ?? "");
}

async function exchange({ host, port }: SteadyCall, text: string): Promise<string> {
  const socket = connect({ host, port });
  // Node 20 can hang if a socket is ended while it still tries the addresses of a name.
  await once(socket, "connect");
  socket.end(text);
  return (await socket.toArray()).join("");
}

async function callUdp({ name, host, port, isReused }: SteadyCall, text: string) {
  let socket = flows.get(name);
  if (socket === undefined) {
    socket = createSocket("udp4");
    socket.connect(port, (await lookup(host, 4)).address);
    await once(socket, "connect");
    if (isReused) flows.set(name, socket);
  }
  socket.send(text);
  const [reply] = await once(socket, "message");
  if (!isReused) socket.close();
  return String(reply);
}

async function makeCall(call: SteadyCall, text: string): Promise<string> {
  if (call.kind === "http") return callHttp(call);
  const [reply, expected] =
    call.kind === "closed"
      ? [await exchange(call, "GET / HTTP/1.0\r\n\r\n").catch(() => ""), ""]
      : [await (call.kind === "tcp" ? exchange : callUdp)(call, text), text];
  if (reply !== expected) throw new Error(`received ${JSON.stringify(reply)}`);
  return "";
}

await Promise.all(
  job.calls.map(async (call) => {
    for (let count = 0; !existsSync(job.stop); count++) {
      const lost = sleep(LOST_MS).then(() => Promise.reject(new Error("no reply")));
      await Promise.race([makeCall(call, `${count};`), lost]).then(
        (reply) => console.log(`${call.name} ok ${reply}`),
        (error) => console.log(`${call.name} failed: ${error} at ${new Date().toISOString()}`),
      );
      await sleep(PAUSE_MS);
    }
    console.log(`${call.name} ended`);
  }),
);
process.exit(0);
