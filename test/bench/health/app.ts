// An HTTP, gRPC or UDP server: `app.js NAME`. Each response names the app and repeats the request.
// After SIGUSR2, it fails all requests except its readiness probe. SIGHUP toggles a delay.
import { readFileSync } from "node:fs";
import { createServer, type ServerHttp2Stream } from "node:http2";
import { type Connection, ledgerWrite, postgresQuery } from "./connections.ts";
import { APPS, type App, LEDGER, TASK } from "./topology.ts";

const { name, serves, port } = [...APPS, TASK].find((app) => app.name === process.argv[2]) as App;
/** The mesh adds these, from a token or in a plug-in. */
const REQUIRED_HEADERS: Record<string, string[]> = {
  orders: ["x-user"],
  catalog: ["x-tenant"],
  reports: ["x-tenant", "x-plugin"],
};
let isFailing = false;
process.on("SIGUSR2", () => {
  isFailing = true;
});

let delayMs = 0;
process.on("SIGHUP", () => {
  delayMs = 700 - delayMs;
});

const POOL = { size: 8, timeoutMs: 2_000 };
const idle: (Connection | undefined)[] = new Array(POOL.size).fill(undefined);
const connect = (): Connection =>
  name === "catalog"
    ? ledgerWrite(LEDGER.port)("ledger-primary.default.mesh")
    : postgresQuery("select price, pg_sleep(seconds) from prices")("postgres.default.mesh");

/** False: the pool had no free connection in time, or the query failed. */
async function query(): Promise<boolean> {
  const untilMs = Date.now() + POOL.timeoutMs;
  while (idle.length === 0) {
    if (Date.now() > untilMs) return false;
    await Bun.sleep(10);
  }
  const connection = idle.pop() ?? connect();
  const hasResult = await connection.call().then(
    () => true,
    () => false,
  );
  if (!hasResult) connection.close();
  idle.push(hasResult ? connection : undefined);
  return hasResult;
}

async function respond({ url, headers }: Request): Promise<Response> {
  const { pathname } = new URL(url);
  if (pathname === "/healthz") return new Response("ok");
  if (isFailing || pathname === "/export") return new Response("internal error", { status: 500 });
  if (!/^\/items\/\d+$/.test(pathname)) return new Response("no such page", { status: 404 });
  const missing = REQUIRED_HEADERS[name]?.find((header) => !headers.has(header));
  if (missing !== undefined) return new Response(`${missing} is missing`, { status: 400 });
  if (name === "orders" && process.env["READS_PRICES"] && !(await query()))
    return new Response("no database", { status: 503 });
  if (name === "catalog" && process.env["WRITES_LEDGER"] && !(await query()))
    return new Response("the write failed", { status: 500 });
  await Bun.sleep(delayMs + 2 + 20 * Math.random() ** 2);
  return new Response(`${name} ${pathname}`);
}

function serveGrpc(stream: ServerHttp2Stream): void {
  stream.on("error", () => stream.destroy());
  stream.once("data", (message) => {
    if (stream.destroyed || stream.closed) return;
    stream.respond(
      { ":status": 200, "content-type": "application/grpc" },
      { waitForTrailers: true },
    );
    stream.once("wantTrailers", () => stream.sendTrailers({ "grpc-status": isFailing ? 13 : 0 }));
    stream.end(message);
  });
}

if (serves === "grpc") createServer().on("stream", serveGrpc).listen(port, "0.0.0.0");
else if (serves === "udp")
  await Bun.udpSocket({
    port,
    socket: {
      data: (socket, data, peerPort, peer) => void socket.send(`${name} ${data}`, peerPort, peer),
      error: console.error,
    },
  });
else {
  const tls = serves === "https" && {
    cert: readFileSync(`${name}.crt`),
    key: readFileSync(`${name}.key`),
  };
  Bun.serve({ port, idleTimeout: 0, fetch: respond, ...(tls && { tls }) });
}
