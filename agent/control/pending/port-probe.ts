// Probes a port with one harmless request in its protocol, and reduces the response to its stable
// part. A probe never replays observed traffic, and sends nothing to a port whose protocol is
// unknown.

import { connect as connectHttp2 } from "node:http2";
import { connect as connectTcp } from "node:net";
import type { Duplex } from "node:stream";
import { connect as connectTls } from "node:tls";
import { MESH_PORT } from "#agent/api/schema/constants.ts";
import type { ProbeKind } from "#agent/api/session/adoption.ts";
import { MESH_ALPN_HBONE } from "#agent/api/session/mesh-wire.ts";
import type { OwnCertificate } from "#agent/control/client/server-tls.ts";
import { isEndorsed } from "#agent/io/trust-anchor.ts";
import { uriIn } from "#agent/pki/pem.ts";

const CONNECT_MS = 4_000;
const RESPONSE_TIMEOUT_MS = 5_000;
/** A server that has sent nothing by then is assumed to wait for the client. */
const GREETING_MS = 1_500;
const SILENT = "an open connection";
const CLOSED = "a closed connection";
const NO_RESPONSE = "no response";

export interface ProbeAddress {
  readonly address: string;
  readonly port: number;
}

/** mTLS settings for probing as a client in the mesh. */
export interface MeshProbeTls {
  readonly own: OwnCertificate;
  readonly roots: readonly string[];
  readonly serverName: string;
  /** SPIFFE ID that the remote agent must present. */
  readonly peer: string;
}

export interface ProbeTarget extends ProbeAddress {
  readonly kind: ProbeKind;
  /**
   * If absent, the probe uses plaintext and bypasses the redirect, because the agent's user is
   * exempt.
   */
  readonly mesh?: MeshProbeTls | undefined;
  /** The result before the step. A probe waits longer if it expects a greeting. */
  readonly before?: string | undefined;
}

/** False if the app did not respond. An equal result later then proves nothing. */
export const isResponse = (result: string): boolean =>
  result !== CLOSED && !result.startsWith(NO_RESPONSE);

/** Never rejects. The result is a short text, such as `HTTP 200` or `no response (ECONNREFUSED)`. */
export function probePort(target: ProbeTarget): Promise<string> {
  return new Promise((resolve) => {
    const open: { destroy(): void }[] = [];
    let timer: ReturnType<typeof setTimeout> | undefined;
    const end = (result: string): void => {
      clearTimeout(timer);
      resolve(result);
      for (const resource of open.splice(0).reverse()) resource.destroy();
    };
    const probe: Probe = {
      end,
      fail: (error) => end(`${NO_RESPONSE} (${error.code ?? error.message.slice(0, 80)})`),
      closeAtEnd: (resource) => void open.push(resource),
      endIn: (ms, result) => {
        clearTimeout(timer);
        timer = setTimeout(() => end(result), ms);
      },
    };
    probe.endIn(CONNECT_MS, `${NO_RESPONSE} (cannot connect)`);
    const { mesh } = target;
    if (mesh === undefined) dial(target, probe, (stream) => exchange(stream, target, probe));
    else tunnel(target, mesh, probe, (stream) => exchange(stream, target, probe));
  });
}

interface Probe {
  end(result: string): void;
  fail(error: NodeJS.ErrnoException): void;
  /** Registers a resource to close when the probe ends. */
  closeAtEnd(open: { destroy(): void }): void;
  /** Replaces the deadline. */
  endIn(ms: number, result: string): void;
}

function dial({ address, port }: ProbeAddress, probe: Probe, then: (stream: Duplex) => void): void {
  const socket = connectTcp({ host: address, port });
  probe.closeAtEnd(socket);
  socket.on("error", probe.fail).on("connect", () => then(socket));
}

const authorityOf = (address: string, port: number): string =>
  `${address.includes(":") ? `[${address}]` : address}:${port}`;

/**
 * Connects by HBONE. The remote agent applies its policies and dials the app from this
 * host's address, as for any client.
 */
function tunnel(
  to: ProbeAddress,
  mesh: MeshProbeTls,
  probe: Probe,
  then: (stream: Duplex) => void,
): void {
  const socket = connectTls({
    host: to.address,
    port: MESH_PORT,
    servername: mesh.serverName,
    cert: mesh.own.certificates.join(""),
    key: mesh.own.keyPem,
    ca: [...mesh.roots],
    ALPNProtocols: [MESH_ALPN_HBONE],
    minVersion: "TLSv1.3",
    checkServerIdentity: (_, { subjectaltname = "", raw }) =>
      uriIn(subjectaltname) === mesh.peer && isEndorsed(raw, mesh.roots)
        ? undefined
        : new Error("the peer has another identity"),
  });
  probe.closeAtEnd(socket);
  socket.on("error", (error: NodeJS.ErrnoException) =>
    probe.end(`${NO_RESPONSE} (port ${MESH_PORT}: ${error.code ?? error.message.slice(0, 80)})`),
  );
  probe.endIn(CONNECT_MS, `${NO_RESPONSE} (port ${MESH_PORT} is unreachable: check the firewalls)`);
  socket.on("secureConnect", () => {
    const url = `https://${authorityOf(to.address, MESH_PORT)}`;
    const session = connectHttp2(url, { createConnection: () => socket });
    probe.closeAtEnd(session);
    session.on("error", probe.fail);
    const head = { ":method": "CONNECT", ":authority": authorityOf(to.address, to.port) };
    const stream = session.request(head, { endStream: false });
    probe.endIn(CONNECT_MS, `${NO_RESPONSE} (the tunnel did not open)`);
    stream.on("error", probe.fail).on("response", (fields) => {
      const status = Number(fields[":status"]);
      if (status === 200) then(stream);
      else if (status === 401) probe.end(`${NO_RESPONSE} (refused by policy)`);
      else probe.end(`${NO_RESPONSE} (the agent cannot reach the app: status ${status})`);
    });
  });
}

function exchange(stream: Duplex, target: ProbeTarget, probe: Probe): void {
  const { kind, before = SILENT } = target;
  if (kind === "greeting")
    probe.endIn(before === SILENT ? GREETING_MS : RESPONSE_TIMEOUT_MS, SILENT);
  else probe.endIn(RESPONSE_TIMEOUT_MS, `${NO_RESPONSE} (timeout)`);
  if (kind === "tls") {
    // Only the certificate is compared. The probe sends no data, so it need not trust the server.
    const socket = connectTls({ socket: stream, rejectUnauthorized: false });
    probe.closeAtEnd(socket);
    socket.on("error", () => probe.end(`${NO_RESPONSE} (the TLS handshake failed)`));
    socket.on("secureConnect", () =>
      probe.end(`TLS certificate ${socket.getPeerCertificate().fingerprint256?.slice(0, 23)}`),
    );
    return;
  }
  if (kind === "http2") {
    requestOverHttp2(stream, target, probe);
    return;
  }
  let received = Buffer.alloc(0);
  stream.on("data", (bytes: Buffer) => {
    received = Buffer.concat([received, bytes]).subarray(0, 512);
    if (received.length >= 12 || received.includes("\n"))
      probe.end(summarizeResponse(kind, received));
    else probe.endIn(200, summarizeResponse(kind, received));
  });
  stream.on("end", () =>
    probe.end(received.length === 0 ? CLOSED : summarizeResponse(kind, received)),
  );
  if (kind !== "greeting") stream.write(requestOf(kind, target));
}

/** Calls gRPC's health check, because gRPC servers reset other requests. Any HTTP/2 server responds. */
function requestOverHttp2(stream: Duplex, { address, port }: ProbeAddress, probe: Probe): void {
  const url = `http://${authorityOf(address, port)}`;
  const session = connectHttp2(url, { createConnection: () => stream });
  probe.closeAtEnd(session);
  session.on("error", probe.fail);
  const request = session.request({
    ":method": "POST",
    ":path": "/grpc.health.v1.Health/Check",
    "content-type": "application/grpc",
    te: "trailers",
    "user-agent": "ironmesh-probe",
  });
  request.on("error", probe.fail).on("close", () => probe.end(CLOSED));
  request.on("response", ({ ":status": status, "grpc-status": grpcStatus }) =>
    probe.end(grpcStatus === undefined ? `HTTP ${status}` : `gRPC status ${grpcStatus}`),
  );
  request.end(Buffer.alloc(5)); // an empty message
}

function requestOf(kind: "http" | "postgres" | "redis", { address, port }: ProbeAddress): Buffer {
  if (kind === "redis") return Buffer.from("PING\r\n");
  if (kind === "http")
    return Buffer.from(
      `HEAD / HTTP/1.1\r\nHost: ${authorityOf(address, port)}\r\nUser-Agent: ironmesh-probe\r\nConnection: close\r\n\r\n`,
    );
  // StartupMessage of protocol 3.0. The server checks pg_hba.conf and responds before it needs a
  // password.
  const message = Buffer.from("\0\0\0\0\0\x03\0\0user\0ironmesh-probe\0database\0postgres\0\0");
  message.writeUInt32BE(message.length);
  return message;
}

/** Summarizes a response without its variable parts: dates, salts and process ids. */
export function summarizeResponse(kind: ProbeKind, received: Buffer): string {
  const text = received.toString("latin1");
  const [, status] = /^HTTP\/1\.[01] (\d{3})/.exec(text) ?? [];
  if (status !== undefined) return `HTTP ${status}`;
  if (kind === "postgres" && text.startsWith("R") && received.length >= 9)
    return `PostgreSQL authentication method ${received.readUInt32BE(5)}`;
  if (kind === "postgres" && text.startsWith("E"))
    return `PostgreSQL error ${
      text
        .split("\0")
        .find((field) => /^C\w{5}$/.test(field))
        ?.slice(1) ?? ""
    }`;
  // MySQL: three bytes of length, sequence number 0, then protocol version 10 or an error.
  if (received[2] === 0 && received[3] === 0 && received[4] === 10) return "a MySQL greeting";
  if (received[2] === 0 && received[3] === 0 && received[4] === 0xff) return "a MySQL error";
  const [word] =
    /^(?:\d{3}(?=[ -])|\* [A-Z]{2,7}|[-+]?[A-Za-z]{2,12}(?=[ \r\n-]))/.exec(text) ?? [];
  return word === undefined ? "some bytes" : `"${word}"`;
}
