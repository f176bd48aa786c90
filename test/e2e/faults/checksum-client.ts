// The fault test's client, for Node: `checksum-client NAME PAUSE_MS TARGET...`. Calls each target in
// each protocol until it is killed, and prints one CallRecord for each call. It never retries.
import { writeSync } from "node:fs";
import http from "node:http";
import http2 from "node:http2";
import net from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import {
  type CallRecord,
  framed,
  frameReader,
  PORTS,
  PROTOCOLS,
  type Protocol,
  requestOf,
  responseOf,
} from "./checksums.ts";

const [name, pauseMs, ...targets] = process.argv.slice(2);
const TIMEOUT_MS = 10_000;
/** A connection lasts for this many calls, so that faults meet both old and new connections. */
const CALLS_PER_CONNECTION = 15;
/** Every 16th request exceeds the agent's retry buffer. */
const sizeOf = (n: number): number => (n % 16 === 0 ? 100_000 : n % 4 === 0 ? 4_000 : 60);

interface Connection {
  /** Resolves only with a complete response of status OK. */
  call(request: Buffer): Promise<Buffer>;
  close(): void;
}

function overHttp1(host: string, port: number): Connection {
  const agent = new http.Agent({ keepAlive: true, maxSockets: 1 });
  const call = (request: Buffer) =>
    new Promise<Buffer>((resolve, reject) => {
      const onResponse = (response: http.IncomingMessage): void => {
        const chunks: Buffer[] = [];
        response.on("data", (chunk: Buffer) => chunks.push(chunk)).on("error", reject);
        response.on("end", () =>
          response.statusCode === 200
            ? resolve(Buffer.concat(chunks))
            : reject(new Error(`${response.statusCode} ${Buffer.concat(chunks)}`)),
        );
      };
      http
        .request({ host, port, agent, method: "POST" }, onResponse)
        .on("error", reject)
        .end(request);
    });
  return { call, close: () => agent.destroy() };
}

function overHttp2(host: string, port: number, isGrpc: boolean): Connection {
  const session = http2.connect(`http://${host}:${port}`).on("error", () => undefined);
  const prefixBytes = isGrpc ? 5 : 0;
  const isOk = (fields: Record<string, unknown>): boolean =>
    isGrpc ? fields["grpc-status"] === "0" : fields[":status"] === 200;
  const call = (request: Buffer) =>
    new Promise<Buffer>((resolve, reject) => {
      const own = isGrpc
        ? { "content-type": "application/grpc", te: "trailers" }
        : { "content-length": request.length };
      const stream = session.request({ ":method": "POST", ":path": "/sums.Sums/Sum", ...own });
      const fields: Record<string, unknown> = {};
      const chunks: Buffer[] = [];
      for (const event of ["response", "trailers"])
        stream.on(event, (more) => Object.assign(fields, more));
      stream.on("data", (chunk: Buffer) => chunks.push(chunk)).on("error", reject);
      stream.on("close", () => {
        const body = Buffer.concat(chunks);
        if (isOk(fields) && stream.rstCode === 0) resolve(body.subarray(prefixBytes));
        else
          reject(
            new Error(`${fields[":status"]} ${fields["grpc-message"] ?? body.subarray(0, 80)}`),
          );
      });
      stream.end(isGrpc ? framed(request) : request);
    });
  return { call, close: () => session.destroy() };
}

function overTcp(host: string, port: number): Connection {
  let pending: { resolve(response: Buffer): void; reject(cause: unknown): void } | undefined;
  const socket = net.connect(port, host).setNoDelay();
  socket.on(
    "data",
    frameReader((message) => pending?.resolve(message)),
  );
  socket.on("error", (cause) => pending?.reject(cause));
  socket.on("close", () => pending?.reject(new Error("closed")));
  const call = (request: Buffer) =>
    new Promise<Buffer>((resolve, reject) => {
      pending = { resolve, reject };
      socket.write(framed(request), (cause) => cause && reject(cause));
    });
  return { call, close: () => socket.destroy() };
}

function connect(protocol: Protocol, host: string): Connection {
  const port = PORTS[protocol];
  if (protocol === "http1") return overHttp1(host, port);
  return protocol === "tcp" ? overTcp(host, port) : overHttp2(host, port, protocol === "grpc");
}

async function outcomeOf(connection: Connection, request: Buffer) {
  let timer: NodeJS.Timeout | undefined;
  const timeout = new Promise<never>((_, reject) => {
    timer = setTimeout(() => reject(new Error("timed out")), TIMEOUT_MS);
  });
  try {
    const response = await Promise.race([connection.call(request), timeout]);
    const by = response.subarray(0, 1).toString();
    if (response.equals(responseOf(by, request))) return { outcome: "passed", by } as const;
    return {
      outcome: "wrong",
      reason: `${response.length} bytes: ${response.subarray(0, 120)}`,
    } as const;
  } catch (cause) {
    return { outcome: "failed", reason: String(cause).slice(0, 120) } as const;
  } finally {
    clearTimeout(timer);
  }
}

let calls = 0;
async function runLane(protocol: Protocol, host: string): Promise<never> {
  let connection = connect(protocol, host);
  for (let n = 1; ; n++) {
    const [id, startedMs] = [`secret-${name}-${calls++}`, Date.now()];
    const result = await outcomeOf(connection, requestOf(id, sizeOf(n)));
    const record: CallRecord = { id, lane: `${protocol} to ${host}`, startedMs, ...result };
    writeSync(1, `${JSON.stringify(record)}\n`);
    const isSpent = result.outcome !== "passed" || n % CALLS_PER_CONNECTION === 0;
    if (isSpent) connection.close();
    await sleep(Number(pauseMs));
    if (isSpent) connection = connect(protocol, host);
  }
}

for (const host of targets) for (const protocol of PROTOCOLS) void runLane(protocol, host);
