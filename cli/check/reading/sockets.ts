// Lists listening sockets from the kernel's tables (proc_net(5)), with the processes that hold
// them.
import { namesIn, numberIn, readLink, readText } from "../../host/text.ts";

export interface Listening {
  readonly protocol: "tcp" | "udp";
  /** In text form. `0.0.0.0` and `::` are the wildcard addresses. */
  readonly address: string;
  readonly port: number;
  readonly uid: number;
  /** Processes that have it open. Empty if this user can inspect none of them. */
  readonly pids: readonly number[];
}

/** Limit on the descriptors examined in the search for sockets. */
const FILES_MAX = 500_000;
const TCP_LISTEN = "0A";
const UDP_UNCONNECTED = "07";
/** __SO_ACCEPTCON of <linux/net.h>. */
const ACCEPTS = 0x10000;
const TABLES = [
  { file: "/proc/net/tcp", protocol: "tcp", state: TCP_LISTEN },
  { file: "/proc/net/tcp6", protocol: "tcp", state: TCP_LISTEN },
  { file: "/proc/net/udp", protocol: "udp", state: UDP_UNCONNECTED },
  { file: "/proc/net/udp6", protocol: "udp", state: UDP_UNCONNECTED },
] as const;

type Row = Omit<Listening, "pids"> & { readonly inode: string };

/** `pids` are the processes to search, most likely first. */
export function readListening(pids: readonly number[]): readonly Listening[] {
  const rows = TABLES.flatMap(({ file, protocol, state }) =>
    (readText(file) ?? "").split("\n").flatMap((line) => readRow(line, protocol, state)),
  );
  const holders = holdersOf(new Set(rows.map(({ inode }) => inode)), pids);
  return rows.map(({ inode, ...row }) => ({ ...row, pids: holders.get(inode) ?? [] }));
}

/**
 * Processes that listen on a Unix socket, responsive or not. Empty if this user cannot inspect
 * them.
 */
export function listenersAt(path: string, pids: readonly number[]): readonly number[] {
  const inodes = (readText("/proc/net/unix") ?? "").split("\n").flatMap((line) => {
    // Num RefCount Protocol Flags Type St Inode Path
    const [, , , flags = "", , , inode = "", ...name] = line.trim().split(/ +/);
    const isListening = (Number.parseInt(flags, 16) & ACCEPTS) !== 0;
    return isListening && name.join(" ") === path ? [inode] : [];
  });
  if (inodes.length === 0) return [];
  return [...holdersOf(new Set(inodes), pids).values()].flat();
}

function readRow(line: string, protocol: "tcp" | "udp", wanted: string): readonly Row[] {
  const [, hex = "", port = "", state, uid, inode = ""] =
    /^ *[0-9]+: ([0-9A-F]{8}|[0-9A-F]{32}):([0-9A-F]{4}) \S+ ([0-9A-F]{2}) \S+ \S+ \S+ +([0-9]+) +[0-9]+ ([0-9]+) /.exec(
      line,
    ) ?? [];
  if (state !== wanted) return [];
  const address = addressOf(hex);
  return [{ protocol, address, port: Number.parseInt(port, 16), uid: numberIn(uid) ?? 0, inode }];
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

export function holdersOf(
  inodes: ReadonlySet<string>,
  pids: readonly number[],
): ReadonlyMap<string, readonly number[]> {
  const holders = new Map<string, number[]>();
  let left = FILES_MAX;
  for (const pid of pids) {
    for (const inode of socketsOf(pid, left)) {
      left--;
      if (!inodes.has(inode)) continue;
      const known = holders.get(inode);
      if (known === undefined) holders.set(inode, [pid]);
      else if (!known.includes(pid)) known.push(pid);
    }
  }
  return holders;
}

/** The process's socket inodes. Empty if it has none, or this user cannot inspect it. */
const socketsOf = (pid: number, filesMax: number): readonly string[] =>
  namesIn(`/proc/${pid}/fd`)
    .slice(0, filesMax)
    .flatMap((fd) => {
      const inode = /^socket:\[([0-9]+)\]$/.exec(readLink(`/proc/${pid}/fd/${fd}`) ?? "")?.[1];
      return inode === undefined ? [] : [inode];
    });
