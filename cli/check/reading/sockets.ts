// Lists listening sockets from the kernel's tables (proc_net(5)), with the processes that hold
// them.

import { namesIn, readLink, readText } from "#agent/io/host-files.ts";
import { readSocketTable } from "#agent/io/socket-table.ts";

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
/** __SO_ACCEPTCON of <linux/net.h>. */
const ACCEPTS = 0x10000;
const LISTENING_STATES = [
  ["tcp", "listen"],
  ["udp", "close"],
] as const;

/** `pids` are the processes to search, most likely first. */
export function readListening(pids: readonly number[]): readonly Listening[] {
  const rows = LISTENING_STATES.flatMap(([protocol, state]) =>
    readSocketTable(protocol, state).map(({ local, uid, inode }) => ({
      protocol,
      ...local,
      uid,
      inode,
    })),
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
      const known = holders.getOrInsert(inode, []);
      if (!known.includes(pid)) known.push(pid);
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
