// Starts nginx as the app, and HAProxy as the proxy to compare with. HAProxy does the same work as
// Ironmesh: request ids, forwarded-for, connection reuse, and TLS 1.3 with client certificates.
import { execFileSync } from "node:child_process";
import { chownSync, mkdirSync, truncateSync, writeFileSync } from "node:fs";
import {
  addressOf,
  DIRECTORY,
  type HostName,
  LOAD_CORE,
  listening,
  PROXY_CORE,
  start,
} from "./hosts.ts";

/**
 * Declared to the mesh, so connections to it are redirected. The peers have their own backend port.
 */
export const BACKEND_PORT = 9000;
/** The same backend, declared as opaque TCP. */
export const OPAQUE_PORT = 9002;
export const PEER_BACKEND_PORT = 9001;
export const DOWNLOAD_BYTES = 50e6;

const DEFAULTS = `
global
  nbthread 1
  maxconn 7000
defaults
  timeout connect 5s
  timeout client 1h
  timeout server 1h`;
const MODES = {
  tcp: "mode tcp",
  spliced: "mode tcp\n  option splice-auto",
  http: `mode http
  http-reuse always
  default-server pool-max-conn 1000
  http-request set-header x-request-id %[uuid()]
  http-request set-header x-forwarded-for %[src]`,
};

export function write(name: string, text: string): string {
  writeFileSync(`${DIRECTORY}/${name}`, `${text}\n`);
  return `${DIRECTORY}/${name}`;
}

/** Serves 100 B at /100, 50 MB at /50m, and 1 KB elsewhere. */
export function startBackend(host: string, uid: number | undefined): void {
  mkdirSync(`${DIRECTORY}/nginx-${host}`, { recursive: true });
  if (uid !== undefined) chownSync(`${DIRECTORY}/nginx-${host}`, uid, uid);
  const pages = `${DIRECTORY}/pages`;
  mkdirSync(pages, { recursive: true });
  writeFileSync(`${pages}/50m`, "");
  truncateSync(`${pages}/50m`, DOWNLOAD_BYTES);
  const config = write(
    `backend-${host}.conf`,
    `worker_processes 1; pid ${DIRECTORY}/nginx-${host}/backend.pid; error_log /dev/null; daemon off;
${uid === undefined ? "user root;" : ""}
events { worker_connections 20000; }
http { access_log off; keepalive_requests 1000000000; keepalive_timeout 1h;
  client_body_temp_path ${DIRECTORY}/nginx-${host}/c; proxy_temp_path ${DIRECTORY}/nginx-${host}/p; fastcgi_temp_path ${DIRECTORY}/nginx-${host}/f; uwsgi_temp_path ${DIRECTORY}/nginx-${host}/u; scgi_temp_path ${DIRECTORY}/nginx-${host}/s;
  server { ${[BACKEND_PORT, PEER_BACKEND_PORT, OPAQUE_PORT].map((port) => `listen 0.0.0.0:${port} backlog=4096;`).join(" ")} location /100 { return 200 "${"x".repeat(100)}"; } location / { return 200 "${"x".repeat(1024)}"; }
    root ${pages}; location /50m { sendfile on; } } }`,
  );
  start(host, ["nginx", "-c", config], { core: LOAD_CORE, ...(uid === undefined ? {} : { uid }) });
}

/** The mTLS options of the two ends of a HAProxy pair. */
const TLS_CLIENT = `ssl crt ${DIRECTORY}/client.pem ca-file ${DIRECTORY}/ca.crt verify required verifyhost inbound sni str(inbound) ssl-min-ver TLSv1.3`;
const TLS_SERVER = `ssl crt ${DIRECTORY}/server.pem ca-file ${DIRECTORY}/ca.crt verify required ssl-min-ver TLSv1.3`;

/** Creates a CA and its certificates, with P-256 keys like the mesh's. */
export function makeCertificates(): void {
  const script = `cd ${DIRECTORY}
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=bench-ca -keyout ca.key -out ca.crt 2>/dev/null
for n in server client; do
  openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=$n -keyout $n.key -out $n.csr 2>/dev/null
  printf "subjectAltName=DNS:inbound\\n" > $n.ext
  openssl x509 -req -in $n.csr -CA ca.crt -CAkey ca.key -CAcreateserial -days 2 -extfile $n.ext -out $n.crt 2>/dev/null
  cat $n.crt $n.key > $n.pem
done`;
  execFileSync("sh", ["-ec", script]);
}

const PORT_OFFSET = 20_000;

/** Returns the process id. `server` has an address, a port and options. */
async function startHaproxy(
  host: HostName,
  mode: keyof typeof MODES,
  port: number,
  server: string,
  bindOptions = "",
): Promise<number> {
  const text = `${DEFAULTS}
listen proxy
  ${MODES[mode]}
  bind ${addressOf(host)}:${port} ${bindOptions}
  server s ${server}`;
  const config = write(`haproxy-${host}-${port}.cfg`, text);
  const { pid = 0 } = start(host, ["haproxy", "-db", "-f", config], { core: PROXY_CORE });
  await listening(host, port);
  return pid;
}

/** Starts an mTLS pair in front of port `to` of b. In TCP mode, each connection has its own TLS connection. */
export async function startHaproxyPair(mode: "tcp" | "http", to = PEER_BACKEND_PORT) {
  const port = PORT_OFFSET + to;
  const pids = [
    await startHaproxy("b", mode, port, `${addressOf("b")}:${to}`, TLS_SERVER),
    await startHaproxy("a", mode, port, `${addressOf("b")}:${port} ${TLS_CLIENT}`),
  ];
  return { name: "HAProxy", address: addressOf("a"), port, pids };
}

/** Starts one plaintext TCP proxy in front of nginx on a. */
export async function startHaproxyHop() {
  const [address, port] = [addressOf("a"), PORT_OFFSET + PEER_BACKEND_PORT];
  const pids = [await startHaproxy("a", "spliced", port, `${address}:${PEER_BACKEND_PORT}`)];
  return { name: "HAProxy", address, port, pids };
}
