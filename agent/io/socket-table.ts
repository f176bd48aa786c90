// Reads the kernel's socket tables, /proc/net/{tcp,tcp6,udp,udp6} (proc_net(5)). They lack a socket's
// cgroup and cannot be filtered by the kernel, so code that needs either uses `ss` or sock_diag(7).
import { readText } from "./host-files.ts";

/** Socket states (net/tcp_states.h). An unconnected UDP socket has the state `close`. */
const STATES = { established: "01", connecting: "02", close: "07", listen: "0A" } as const;
type SocketState = keyof typeof STATES;

/** `address` is in canonical text form. An IPv4-mapped address is given as IPv4. */
interface SocketEnd {
  readonly address: string;
  readonly port: number;
}

export interface SocketRow {
  readonly local: SocketEnd;
  readonly peer: SocketEnd;
  /** The user that created the socket. */
  readonly uid: number;
  /** As in the link `socket:[INODE]` in /proc/PID/fd. */
  readonly inode: string;
}

const END = "((?:[0-9A-F]{8}|[0-9A-F]{32}):[0-9A-F]{4})";
/** The prefix of an IPv4 address on a dual-stack socket (::ffff:0:0/96). */
const MAPPED = /^0{16}FFFF0000/;

/** The sockets of both families in these states, in this process's network namespace. */
export const readSocketTable = (
  protocol: "tcp" | "udp",
  ...states: readonly SocketState[]
): SocketRow[] => parseSocketTable(readTables(protocol), ...states);

/** A kernel without IPv6 lacks the second table. */
const readTables = (protocol: "tcp" | "udp"): string =>
  [protocol, `${protocol}6`].map((table) => readText(`/proc/net/${table}`) ?? "").join("\n");

/** By local TCP port, the unread bytes of open connections plus the connections in accept queues. */
export function readReceiveQueues(): ReadonlyMap<number, number> {
  const row = `^ *\\d+: ${END} \\S+ (?:${STATES.established}|${STATES.listen}) \\w+:(?!0{8})(\\w+)`;
  const queues = new Map<number, number>();
  for (const [, local = "", queued = ""] of readTables("tcp").matchAll(new RegExp(row, "gm"))) {
    const { port } = endOf(local);
    queues.set(port, (queues.get(port) ?? 0) + Number.parseInt(queued, 16));
  }
  return queues;
}

/** Parses the text of one or more tables. Rows in other states are skipped. */
export function parseSocketTable(text: string, ...states: readonly SocketState[]): SocketRow[] {
  const state = states.map((name) => STATES[name]).join("|");
  // sl local_address rem_address st tx_queue:rx_queue tr:tm->when retrnsmt uid timeout inode
  const row = `^ *\\d+: ${END} ${END} (?:${state}) \\S+ \\S+ \\S+ +(\\d+) +\\d+ (\\d+)`;
  return [...text.matchAll(new RegExp(row, "gm"))].map(
    ([, local = "", peer = "", uid, inode = ""]) => ({
      local: endOf(local),
      peer: endOf(peer),
      uid: Number(uid),
      inode,
    }),
  );
}

function endOf(text: string): SocketEnd {
  const [hex = "", port = ""] = text.split(":");
  return { address: addressOf(hex.replace(MAPPED, "")), port: Number.parseInt(port, 16) };
}

/**
 * Parses 32-bit words in host byte order, which is little-endian on all supported architectures.
 */
export function addressOf(hex: string): string {
  const words = (hex.match(/.{8}/g) ?? []).map((word) => (word.match(/../g) ?? []).reverse());
  const bytes = words.flat().map((byte) => Number.parseInt(byte, 16));
  if (bytes.length === 4) return bytes.join(".");
  const groups = Array.from({ length: 8 }, (_, i) =>
    (((bytes[2 * i] ?? 0) << 8) | (bytes[2 * i + 1] ?? 0)).toString(16),
  );
  // The URL parser writes IPv6 in its canonical form (RFC 5952).
  return new URL(`http://[${groups.join(":")}]`).hostname.slice(1, -1);
}
