// The calls between the simulated apps. Each is a message that the server checks and echoes.
import type { Machine } from "./kernel/machine.ts";

export const PORTS = { http: 8_080, grpc: 9_090, tcp: 7_000, udp: 5_000 };
export type Protocol = keyof typeof PORTS;
export const PROTOCOLS = Object.keys(PORTS) as Protocol[];
/** The gateway listens this far above the app's ports. */
export const GATEWAY_PORT_OFFSET = 1;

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
}

/** A connection or a UDP flow. */
export interface Flow {
  readonly client: Client;
  readonly machine: Machine;
  /** The latest call that succeeded. */
  last?: Call;
  isClosedByClient: boolean;
}

export interface Call {
  readonly id: number;
  readonly flow: Flow;
  readonly method: "GET" | "POST";
  readonly bytes: number;
  readonly startMs: number;
  /** The hosts whose app has processed it. */
  readonly servedBy: Machine[];
  /** The app itself responded with an error. */
  isAppError?: boolean;
}

/** What the apps report. */
export interface CallLog {
  readonly calls: readonly Call[];
  begin(flow: Flow, method: Call["method"], bytes: number): Call;
  served(call: Call, host: Machine): void;
  /** `failure` is undefined for a success. */
  end(call: Call, failure?: string): void;
  /** The calls that have not ended, and that no client has aborted. */
  readonly open: Set<Call>;
  corrupted(what: string): void;
}

/** Starts each message, so that plaintext is visible on the network. */
export const MARKER = "PLAINTEXT";
export const HEADER_BYTES = MARKER.length + 8;
export const MESSAGE_BYTES_MAX = 400_000;
const PATTERN = Buffer.from(
  Uint8Array.from({ length: 2 * MESSAGE_BYTES_MAX }, (_, i) => Math.imul(i, 0x9e3779b1) >>> 24),
);

export const messageOf = ({ id, bytes }: Call): Buffer =>
  Buffer.concat([Buffer.from(`${MARKER}${`${id}`.padStart(8)}`), PATTERN.subarray(id)], bytes);

export const idOf = (message: Buffer): number =>
  Number(message.toString("latin1", MARKER.length, HEADER_BYTES));

/** The message as gRPC frames it. */
export function grpcMessageOf(call: Call): Buffer {
  const prefix = Buffer.alloc(5);
  prefix.writeUInt32BE(call.bytes, 1);
  return Buffer.concat([prefix, messageOf(call)]);
}
