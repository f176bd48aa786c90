// ALPN names of the protocols inside a mesh connection. They are copied from
// agent/api/session/mesh-wire.ts, which this folder may not import. mesh-alpn.test.ts keeps the two
// in sync.

export const ALPN_HTTP = "ironmesh/1+http/1.1";
export const ALPN_OPAQUE = "ironmesh/1+opaque";
export const ALPN_DATAGRAMS = "ironmesh/1+datagrams";
export const ALPN_CONNECT_CHECK = "ironmesh/1+standing";
export const ALPN_HBONE = "h2";
