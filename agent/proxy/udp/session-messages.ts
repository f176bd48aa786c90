// The control messages of a datagram session, sent over its mesh connection. All except HELLO are
// one byte (ADR 25):
//
//   dialler: HELLO, its UDP port (2 bytes, big endian)     acceptor: READY
//                                                          acceptor: RENEW, when its keys must be replaced; the dialler then redials
//
// Any other message ends the session.

export const HELLO = 1;
export const READY = 1;
export const RENEW = 2;
export const HELLO_BYTES = 3;
/** Close codes that do not indicate a failure. */
export const NORMAL_CLOSE_CODES: readonly string[] = ["ended", "closed", "retired"];
/** Our private exporter label (RFC 5705 4). */
export const EXPORTER_LABEL = "EXPORTER-ironmesh-datagrams-1";
