// Names of the protocols inside a mesh connection.

// The streams of a mux session report these names. They never appear in a TLS handshake.
export const ALPN_HTTP = "ironmesh/http";
/** A stream whose requests must reach the app as HTTP/2. */
export const ALPN_HTTP2_APP = "ironmesh/http+h2";
export const ALPN_OPAQUE = "ironmesh/tcp";
export const ALPN_CONNECT_CHECK = "ironmesh/connect-check";
/** The same names, by the type of the stream. */
export const STREAM_ALPNS = {
  http: ALPN_HTTP,
  http2: ALPN_HTTP2_APP,
  tcp: ALPN_OPAQUE,
  connectCheck: ALPN_CONNECT_CHECK,
} as const;

// Copied from agent/api/session/mesh-wire.ts, which this folder may not import. mesh-alpn.test.ts
// keeps the two in sync.
export const ALPN_DATAGRAMS = "ironmesh/1+datagrams";
export const ALPN_HBONE = "h2";
