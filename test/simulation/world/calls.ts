// The calls between the simulated apps. Each is a message that the server checks and echoes.
import type { Machine } from "./kernel/machine.ts";
import type { CallBehavior, Transport } from "./traffic/behaviors.ts";

export const PORTS = { http: 8_080, grpc: 9_090, tcp: 7_000, udp: 5_000 };
export type Protocol = keyof typeof PORTS;
export const PROTOCOLS = Object.keys(PORTS) as Protocol[];
/** The gateway listens this far above the app's ports. */
export const GATEWAY_PORT_OFFSET = 1;
/** The app is its own external authorizer, and responds to probes here too. */
export const AUTHORIZER_PORT = 8_090;

export interface Client {
  readonly protocol: Protocol;
  /** A user of a host; or the machine without an agent, which calls the gateway or an app's host. */
  readonly as: "alice" | "bob" | "gateway" | "plaintext";
  readonly host: number;
  /** The mean time between calls, over all connections. */
  readonly everyMs: number;
  readonly connections: number;
  readonly callsPerConnection: number;
  /** After a slow call, it can continue on a new connection, and also abort the call. */
  readonly whenSlow: "wait" | "reconnect" | "abort";
  /** For written UDP scenarios: it makes no calls, and only receives. A longer pause is a violation. */
  readonly pushPauseMsMax?: number;
}

/** A connection or a UDP flow. */
export interface Flow {
  readonly client: Client;
  readonly machine: Machine;
  readonly transport: Transport;
  /** The host in its requests. */
  readonly name: string;
  readonly startMs: number;
  /** The app's machine, if the client dials its address. */
  readonly server?: Machine;
  /** That machine has no agent. */
  readonly isExternal?: true;
  /** The latest call that succeeded. */
  last?: Call;
  /** When the client closed it. */
  closedMs?: number;
  /** Only for a stream that has reached the app. */
  isOpenAtApp?(): boolean;
}

export interface Call {
  readonly id: number;
  readonly flow: Flow;
  readonly method: "GET" | "HEAD" | "POST";
  readonly behavior: CallBehavior | undefined;
  /** How long its behavior delays it. */
  readonly pauseMs: number;
  readonly bytes: number;
  readonly startMs: number;
  /** The hosts whose app has processed it. */
  readonly servedBy: Machine[];
  /** The hosts whose app has received its start. */
  readonly seenBy: Set<Machine>;
  endMs?: number;
  hasFailed?: boolean;
  /** The app itself responded with an error. */
  isAppError?: boolean;
  /** Of a datagram, as the app saw it. */
  sourcePort?: number | undefined;
}

/** The client, as the app sees it. */
export interface Peer {
  readonly address: string | undefined;
  /** Only for UDP. */
  readonly port?: number;
  /** A request's `x-forwarded-client-cert`, without `By`. */
  readonly identity?: string;
}

/** What the apps report. */
export interface CallLog {
  readonly calls: readonly Call[];
  begin(call: Omit<Call, "id" | "startMs" | "servedBy" | "seenBy">): Call;
  served(call: Call, host: Machine, peer: Peer): void;
  closed(flow: Flow): void;
  /** `failure` is undefined for a success. */
  end(call: Call, failure?: string): void;
  /** The calls that have not ended, and that no client has aborted. */
  readonly open: Set<Call>;
  corrupted(call: Call | undefined, what: string): void;
}

/** Is in each message, so that plaintext is visible on the network. */
export const MARKER = "PLAINTEXT";
/** gRPC's prefix with the length, which every message has. */
const PREFIX_BYTES = 5;
const ID_BYTES = 8;
export const HEADER_BYTES = PREFIX_BYTES + MARKER.length + ID_BYTES;
export const MESSAGE_BYTES_MAX = 1_000_000;
const PATTERN = Buffer.from(
  Uint8Array.from({ length: 2 * MESSAGE_BYTES_MAX }, (_, i) => Math.imul(i, 0x9e3779b1) >>> 24),
);

export function messageOf({ id, bytes }: Call): Buffer {
  const header = Buffer.from(`${"\0".repeat(PREFIX_BYTES)}${MARKER}${`${id}`.padStart(ID_BYTES)}`);
  header.writeUInt32BE(bytes - PREFIX_BYTES, 1);
  return Buffer.concat([header, PATTERN.subarray(id)], bytes);
}

export const idOf = (message: Buffer): number =>
  Number(message.toString("latin1", HEADER_BYTES - ID_BYTES, HEADER_BYTES));
