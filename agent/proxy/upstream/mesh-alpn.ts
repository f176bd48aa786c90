// ALPN names of the protocols inside a mesh connection. They are copied from
// agent/api/session/mesh-wire.ts, which this folder may not import. mesh-alpn.test.ts keeps the two
// in sync.

/** A stream of a mux session reports this name. It never appears in a TLS handshake. */
export const ALPN_HTTP = "ironmesh/http";
/** The same, for a stream whose requests must reach the app as HTTP/2. */
export const ALPN_HTTP2_APP = "ironmesh/http+h2";
export const ALPN_OPAQUE = "ironmesh/3+opaque";
export const ALPN_DATAGRAMS = "ironmesh/1+datagrams";
export const ALPN_CONNECT_CHECK = "ironmesh/1+connect-check";
export const ALPN_HBONE = "h2";
