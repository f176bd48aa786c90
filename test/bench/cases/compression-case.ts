// Measures a gateway against nginx: HTTPS, the access log, and gzip of 30 KB of JSON at the same
// level. Both forward in plaintext to one backend, which puts a new id into each response. The rate
// is fixed, because a saturated agent would send some responses uncompressed.
import { mkdirSync } from "node:fs";
import {
  addressOf,
  answers,
  DIRECTORY,
  LOAD_CORE,
  PROXY_CORE,
  runToEnd,
  start,
  until,
} from "#test/bench/hosts.ts";
import { http1Requests } from "#test/bench/measure.ts";
import { CLIENT_UID, declare, type Mesh } from "#test/bench/mesh.ts";
import { PEER_BACKEND_PORT, write } from "#test/bench/peers.ts";
import type { Row } from "#test/bench/table.ts";
import { warmUpTurns } from "#test/bench/warm-up.ts";
import { ordersJson } from "#test/support/http/json-bodies.ts";
import { declareEdge } from "./gateway-case.ts";
import { type Contender, httpRows, type LoadCase, type Pace } from "./load-cases.ts";

/** The defaults of Ironmesh and of nginx. */
const LEVELS = [6, 1];
const NGINX_PORT = 8460;
const CONNECTIONS = 32;
const REQUESTS_PER_SECOND = 1_000;
const DOCUMENTS = 256;
const GZIP = ["-H", "accept-encoding: gzip"];

const resources = (level: number): string => `
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: orders }
spec:
  hosts: [orders.bench]
  resolution: STATIC
  ports: [{ number: ${PEER_BACKEND_PORT}, name: http, protocol: HTTP }]
  endpoints: [{ address: ${addressOf("b")} }]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: edge }
spec: { hosts: ["*"], gateways: [edge], http: [{ route: [{ destination: { host: orders.bench } }] }] }
---
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: { name: logs }
spec: { accessLogging: [{ providers: [{ name: envoy }] }] }
---
apiVersion: ironmesh.dev/v1
kind: Compression
metadata: { name: edge }
spec: { encodings: [{ name: gzip, level: ${level} }] }
`;

function startNginx(level: number): Contender {
  const address = addressOf("a");
  const port = NGINX_PORT + level;
  const config = write(
    `nginx-gzip-${level}.conf`,
    `master_process off; pid ${DIRECTORY}/gzip-${level}.pid; error_log /dev/null; daemon off; user root; events {}
http { access_log ${DIRECTORY}/gzip.access combined buffer=64k; keepalive_requests 1000000000;
  gzip on; gzip_vary on; gzip_types application/json; gzip_comp_level ${level}; proxy_buffer_size 64k; proxy_buffers 4 64k;
  upstream b { server ${addressOf("b")}:${PEER_BACKEND_PORT}; keepalive 256; keepalive_requests 1000000000; }
  server { listen ${address}:${port} ssl; ssl_protocols TLSv1.3; ssl_certificate ${DIRECTORY}/server.crt; ssl_certificate_key ${DIRECTORY}/server.key;
    location / { proxy_pass http://b; proxy_http_version 1.1; proxy_set_header Connection ""; proxy_set_header x-request-id $request_id;
      proxy_set_header x-forwarded-for $remote_addr; } } }`,
  );
  const { pid = 0 } = start("a", ["nginx", "-c", config], { core: PROXY_CORE });
  return { name: "nginx", address, port, pids: [pid] };
}

const urlOf = ({ address, port }: Contender): string => `https://${address}:${port}/orders/`;
const curl = (...args: string[]): string =>
  runToEnd("a", ["curl", "-fsSk", ...args], { core: LOAD_CORE });

const compressedBytes = (contender: Contender): number =>
  Number(curl(...GZIP, "-o", "/dev/null", "-w", "%{size_download}", `${urlOf(contender)}1`));

/** Turns are four times as long as usual, so that their TLS handshakes count little. */
const load: LoadCase["load"] = (contender, seconds) =>
  http1Requests(
    "a",
    CLIENT_UID,
    urlOf(contender),
    CONNECTIONS,
    Math.ceil(4 * seconds * REQUESTS_PER_SECOND),
    [...GZIP, `--rps=${REQUESTS_PER_SECOND / CONNECTIONS}`],
  );

/** At the fixed rate, the agent would need a minute to compile its code. Small bodies are faster. */
async function warmUp(gateway: Contender, { warmUpSeconds }: Pace): Promise<void> {
  for (const _ of warmUpTurns(gateway.pids, warmUpSeconds))
    http1Requests("a", CLIENT_UID, `${urlOf(gateway)}.small`, CONNECTIONS, 20_000, GZIP);
  await Bun.sleep(300); // refills the CPU budget
}

const uncompressedCounts = (): string =>
  `${curl("http://127.0.0.1:15020/metrics").match(/^ironmesh_compression.*_limit".*/gm)}`;

export async function compressionCase(mesh: Mesh, pace: Pace): Promise<Row[]> {
  mkdirSync(`${DIRECTORY}/pages/orders`, { recursive: true });
  for (let seed = 1; seed <= DOCUMENTS; seed++)
    write(
      `pages/orders/${seed}`,
      `{"id":"<!--# echo var="request_id" -->","orders":${ordersJson(30_000, seed)}}`,
    );
  write("pages/orders/.small", ordersJson(1_100)); // random_index skips it
  const gateway = await declareEdge(mesh);
  const rows: Row[] = [];
  for (const level of LEVELS) {
    await declare("compression", resources(level));
    const nginx = startNginx(level);
    await until("HTTPS by nginx", () => answers("a", urlOf(nginx)));
    const name = `edge, HTTPS, access log, gzip ${level} of 30 KB of JSON, c${CONNECTIONS}`;
    await warmUp(gateway, pace);
    const before = uncompressedCounts();
    rows.push(...httpRows({ name, load }, [gateway, nginx], pace, { must: 1, goal: 0.6 }, {}));
    if (uncompressedCounts() !== before) throw new Error("the gateway sent uncompressed responses");
    const ours = compressedBytes(gateway);
    const peer = compressedBytes(nginx);
    if (Math.max(ours, peer) > 10_000) throw new Error("a proxy did not compress the response");
    rows.push({ name, measure: "bytes", ours, peer, peerName: "nginx", ratio: ours / peer });
  }
  return rows;
}
