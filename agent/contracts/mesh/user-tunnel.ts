// The protocol between `meshctl port-forward` and the destination's agent: HTTP/2 CONNECT (RFC 9113
// 8.5) over mTLS. The SNI names the port, so a request's authority only selects its purpose.

export const USER_ALPN = "h2";

export const USER_TUNNEL = {
  /** Opens a connection to the app. */
  connect: "connect:1",
  /** Gets the same authorization, and then an empty tunnel. The app sees nothing. */
  check: "check:1",
} as const;

/** The policies deny the user. After any other error, another endpoint may succeed. */
export const USER_DENIED = 403;
/** The field of an error response that has its reason, in ASCII. */
export const REASON_FIELD = "x-ironmesh-reason";
