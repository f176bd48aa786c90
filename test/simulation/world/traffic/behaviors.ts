// What real clients and apps do besides a plain call. A scenario enables some of these behaviors.
// Each connection and each call then has at most one of them.

/** How a connection carries its calls. On a stream, they follow each other as opaque bytes. */
export type Transport = "http1" | "http2" | "stream" | "udp";

const HTTP = ["http1", "http2"] as const;
const RELIABLE = [...HTTP, "stream"] as const;

export const OF_CONNECTIONS = [
  /** HTTP/2 on the HTTP port. */
  "h2c",
  /** A WebSocket, or a bidirectional gRPC stream. */
  "streaming",
  /** It dials an endpoint's own address. */
  "by-address",
  /** It calls an app on the machine without an agent. */
  "external",
] as const;

export const OF_CALLS = {
  large: [...RELIABLE, "udp"],
  /** The request pauses in the middle, and has no length. */
  "slow-upload": RELIABLE,
  /** One side does not read a large message for a while. */
  "slow-client": RELIABLE,
  "slow-app": RELIABLE,
  "long-poll": [...RELIABLE, "udp"],
  /** Its connection then stays unused for a while. */
  "then-idle": [...RELIABLE, "udp"],
  /** More calls start with it, on the same HTTP/2 connection or on further HTTP/1.1 ones. */
  burst: HTTP,
  /** The client resets it in the middle of the request. */
  "client-aborts": RELIABLE,
  /** The app resets it in the middle of the response. */
  "app-aborts": RELIABLE,
  /** The app processes it, and closes without a response. */
  "no-response": HTTP,
  /** A FIN, `connection: close` or GOAWAY comes with the response. */
  "app-closes": RELIABLE,
  /** A FIN comes with the request. */
  "half-close": ["stream"],
  /** The app responds before a slow upload has ended: with 200, or with 413. */
  "early-response": ["http1"],
  "early-error": HTTP,
  "expect-continue": ["http1"],
  "early-hints": HTTP,
  /** The connection's end marks the end of the response. */
  "until-close": ["http1"],
  /** An unrequested response follows the right one. */
  "extra-response": ["http1"],
  /** The response's body has an invalid chunk. */
  "malformed-response": ["http1"],
  /** 204, or 304 with a length. */
  "no-content": ["http1"],
  head: HTTP,
  trailers: HTTP,
  "large-headers": HTTP,
  /** Some spelling of the path /admin. */
  admin: HTTP,
  "forged-identity": HTTP,
  "valid-token": HTTP,
  "invalid-token": HTTP,
} satisfies Record<string, readonly Transport[]>;

export type ConnectionBehavior = (typeof OF_CONNECTIONS)[number];
export type CallBehavior = keyof typeof OF_CALLS;
export type Behavior = ConnectionBehavior | CallBehavior;

export const BEHAVIORS = [...OF_CONNECTIONS, ...Object.keys(OF_CALLS)] as Behavior[];
/** They fail calls even without a mesh. */
export const FAILING: readonly Behavior[] = [
  "app-aborts",
  "no-response",
  "early-error",
  "malformed-response",
];

/** The longest pause of each behavior that has one. */
export const PAUSES_MS: Partial<Record<CallBehavior, number>> = {
  "slow-upload": 2_000,
  "slow-client": 3_000,
  "slow-app": 3_000,
  "long-poll": 20_000,
  "client-aborts": 300,
  "early-response": 300,
  "early-error": 300,
};
