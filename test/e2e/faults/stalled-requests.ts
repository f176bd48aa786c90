// Both ends of stalled-requests.test.ts. Each byte depends on its offset, so a reader detects any that
// is lost or doubled. A reader stalls until SIGUSR2, and then prints how many bodies were intact.
//   serve PROTOCOL PORT
//   GET|PUT PROTOCOL URL COUNT STREAMS_PER_CONNECTION
// PROTOCOL is HTTP or HTTP2.
import { once } from "node:events";
import * as http1 from "node:http";
import * as http2 from "node:http2";
import type { Readable, Writable } from "node:stream";

const PERIOD = 251;
const PATTERN = Buffer.from(Array.from({ length: 1_024 * PERIOD }, (_, at) => at % PERIOD));
/** More than the agents and kernels hold for most requests. Every tenth reader reads that far. */
const READ_BYTES = 300_000;
const SESSION = { maxSessionMemory: 1_000 };
const [mode, protocol, target = "", count, perConnection] = process.argv.slice(2);
const stalled: Readable[] = [];
let sentBytes = 0;
let session: http2.ClientHttp2Session;

function send(body: Writable): void {
  const next = (error?: Error | null): void => {
    if (error || body.destroyed) return;
    sentBytes += 128 * PERIOD;
    body.write(PATTERN.subarray(0, 128 * PERIOD), next);
  };
  next();
}

async function readsIntact(body: Readable, index: number): Promise<boolean> {
  let offset = 0;
  // Thousands of resets would count as a flood.
  for await (const chunk of body.iterator({ destroyOnReturn: false })) {
    const at = offset % PERIOD;
    if (!chunk.equals(PATTERN.subarray(at, at + chunk.length))) return false;
    offset += chunk.length;
    if (offset >= READ_BYTES || index % 10 !== 0) return true;
  }
  return false;
}

function serve(
  request: http1.IncomingMessage | http2.Http2ServerRequest,
  response: Writable,
): void {
  if (request.url === "/neighbour")
    request.resume().on("end", () => response.end(Buffer.alloc(2_000_000)));
  else if (request.method === "GET") send(response);
  else {
    stalled.push(request);
    response.write("accepted");
  }
}

async function open(index: number): Promise<void> {
  if (protocol === "HTTP2" && index % Number(perConnection) === 0)
    session = http2.connect(target, SESSION);
  const stream = protocol === "HTTP2" ? session.request({ ":method": mode }) : undefined;
  const request: Writable = stream ?? http1.request(target, { method: mode });
  if (mode === "PUT") send(request);
  else request.end();
  const [response] = await once(request, "response");
  if (mode === "GET") stalled.push(stream ?? response);
}

process.on("SIGUSR2", async () => {
  const intact = (await Promise.all(stalled.map(readsIntact))).filter(Boolean).length;
  console.log(`intact ${intact}`);
});
setInterval(() => {
  console.log(`sent ${sentBytes}`);
  sentBytes = 0;
}, 2_000);

if (mode === "serve") {
  const server =
    protocol === "HTTP2"
      ? http2.createServer({ ...SESSION, settings: { maxConcurrentStreams: 100 } }, serve)
      : http1.createServer({ requestTimeout: 0 }, serve);
  server.listen({ port: Number(target), backlog: 4_096 });
} else {
  for (let first = 0; first < Number(count); first += 250)
    await Promise.all(Array.from({ length: 250 }, (_, at) => open(first + at)));
  console.log("open");
}
