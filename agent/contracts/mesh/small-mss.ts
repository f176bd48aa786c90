// The TCP segment size for paths that may silently drop large packets
// (docs/design/mesh-protocol.md).

/** In bytes. The kernel's own probing falls back to the same value (net.ipv4.tcp_base_mss). */
export const SMALL_MSS = 1_024;
/** How long a path MTU black hole is remembered. A later dial tries full-sized segments again. */
export const BLACK_HOLE_MS = 3_600_000;
