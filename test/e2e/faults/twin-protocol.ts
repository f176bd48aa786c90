// What the twin's app, its client and the tests share. Requests and responses are those of checksums.ts.

export const TWIN_PORTS = {
  tcp: 8410,
  http: 8411,
  grpc: 8412,
  postgres: 5432,
  redis: 6379,
} as const;

/** One line of the client's output. Each connection reports `open`, and then one of the others. */
export interface ConnectionEvent {
  readonly name: string;
  readonly is: "open" | "kept" | "lost" | "corrupted";
  readonly reason?: string;
  /** The longest wait for a response since all connections were open. */
  readonly waitMs?: number;
}

/** Connections by kind. A busy one calls all the time, an idle one only at the start and the end. */
const COUNTS = {
  TCP: { busy: 8, idle: 8 },
  WebSocket: { busy: 5, idle: 5 },
  "gRPC stream": { busy: 5, idle: 5 },
  POST: { busy: 5, idle: 3 },
  "streamed POST": { busy: 3, idle: 3 },
  "redis-cli": { busy: 4, idle: 4 },
  psql: { busy: 1, idle: 3 },
  pgbench: { busy: 8, idle: 0 },
} as const;
export type ConnectionKind = keyof typeof COUNTS;

export const CONNECTIONS = Object.entries(COUNTS).flatMap(([kind, counts]) =>
  Object.entries(counts).flatMap(([load, length]) =>
    Array.from({ length }, (_, i) => ({
      name: `${load} ${kind} ${i + 1}`,
      kind: kind as ConnectionKind,
      isBusy: load === "busy",
    })),
  ),
);

const unchanged = (bytes: Buffer): Buffer => bytes;
export const GRPC_METHOD = {
  path: "/sums.Sums/Stream",
  requestStream: true,
  responseStream: true,
  requestSerialize: unchanged,
  requestDeserialize: unchanged,
  responseSerialize: unchanged,
  responseDeserialize: unchanged,
};
