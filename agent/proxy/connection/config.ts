// Every limit and timeout of the data path, with its default. docs/reference/limits.md lists them for operators.
import { HEAD_LIMITS } from "../../protocol/http1/head.ts";

/** What one agent may add to a head. More than any tail we make: identity, ids and the header operations of one route. */
export const TAIL_BYTES_MAX = 8192;

export interface DataPlaneConfig {
  /** How long a client may take for a whole request head, counted from its first byte. Default 10,000 (Envoy: 0, off). */
  readonly headerTimeoutMs: number;
  /** How long a client may go without sending more of a body that the app waits for: a byte of a chunked one, 1 KiB (or the rest) of one
   *  of a given length. Default 0: as long as its app allows. A limit breaks slow uploads; without one a slow sender holds an app's worker
   *  for as long as it would without the mesh. */
  readonly bodyTimeoutMs: number;
  /** Fields of a request's or response's head. Default 100, as Envoy. Higher costs a thread 34 bytes a field.
   *  What comes from a peer's agent may have 64 more, and 8 KiB: what agents and routes add. */
  readonly headersMax: number;
  /** How long a downstream HTTP connection may stay without a request. Default 3,600,000, as Envoy. */
  readonly idleTimeoutMs: number;
  /** How long a request may stay without a byte in either direction. Default 0: as long as its client and its app like (Envoy's
   *  stream_idle_timeout: 300,000). A limit cuts reports, event streams, long polls and gRPC watches. */
  readonly streamIdleTimeoutMs: number;
  /** How long an opaque connection or a tunnel may stay without a byte. Default 0: as long as both ends like (Envoy: 3,600,000). A limit
   *  cuts pooled database connections and shells. Clients that are gone are found by TCP's keepalive. */
  readonly tcpIdleTimeoutMs: number;
  /** How long a client may stay silent before its connection is carried as opaque TCP. Default 1,000.
   *  Lower breaks slow clients; higher delays server-first protocols (MySQL, SMTP) by this much. */
  readonly detectTimeoutMs: number;
  /** How long a client may take for its ClientHello where a route or policy hangs on the name in it. Default 10,000. Elsewhere
   *  detectTimeoutMs is all that is waited. */
  readonly helloTimeoutMs: number;
  /** How long a dial to a local app may take. Default 5,000. To other hosts the DestinationRule decides. */
  readonly appConnectTimeoutMs: number;
  /** Idle connections to a local app are closed after this. Default 4,000: less than the 5 s after which Node closes them itself, so
   *  that no request meets a connection that is just being closed. */
  readonly appIdleTimeoutMs: number;
  /** Downstream connections of the agent, all threads together. Default 65,536. Who loses one when it is reached: caller-shares.ts. */
  readonly connectionsMax: number;
  /** How long a connection that we close with bytes still coming in is listened to, so that its last answer is not lost to a
   *  reset. Default 1,000, as Envoy's delayed_close_timeout. */
  readonly lingerMs: number;
  /** How much of a request is kept so that it can be tried again. Default 65,536; a longer one is tried once. */
  readonly replayBytesMax: number;
  /** Requests of one thread that may wait for a decision from elsewhere at once: others are answered 503. Each holds its head, and what came
   *  with it. A caller may have as many as are still free, so half of them if it is the only one. Default 4,096. */
  readonly pausedRequestsMax: number;
  /** Requests on one downstream connection before it is closed in order; 0: no bound. Default 0, as Envoy. */
  readonly requestsPerConnectionMax: number;
  /** Once draining, how long open requests may take until their connections are cut. Default 45,000. */
  readonly drainTimeoutMs: number;
  /** Slot of base/slots.ts that counts downstream connections of all threads. */
  readonly connectionsSlot: number;
  /** Slots that count the connections of each caller; see caller-shares.ts. */
  readonly callerSlots: { readonly first: number; readonly count: number };
  /** The redirect's own ports, beside the workloads' outbound ports: a connection that was going there is a loop. */
  readonly listenerPorts: readonly number[];
  /** Fill buffers that are given back, so that a stale reference shows. Default false; tests set it. */
  readonly poisonsBuffers: boolean;
}

export const DATA_PLANE_DEFAULTS: DataPlaneConfig = {
  headerTimeoutMs: 10_000,
  bodyTimeoutMs: 0,
  headersMax: HEAD_LIMITS.headersMax,
  idleTimeoutMs: 3_600_000,
  streamIdleTimeoutMs: 0,
  tcpIdleTimeoutMs: 0,
  detectTimeoutMs: 1_000,
  helloTimeoutMs: 10_000,
  appConnectTimeoutMs: 5_000,
  appIdleTimeoutMs: 4_000,
  connectionsMax: 65_536,
  lingerMs: 1_000,
  replayBytesMax: 65_536,
  pausedRequestsMax: 4_096,
  requestsPerConnectionMax: 0,
  drainTimeoutMs: 45_000,
  connectionsSlot: 0,
  callerSlots: { first: 512, count: 512 },
  listenerPorts: [15001, 15006, 15007],
  poisonsBuffers: false,
};

/** When a limit that began at `sinceMs` is reached; one of 0 never is. */
export const dueAfter = (sinceMs: number, limitMs: number): number =>
  limitMs === 0 ? Number.POSITIVE_INFINITY : sinceMs + limitMs;
