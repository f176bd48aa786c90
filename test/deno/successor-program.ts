// For successor.test.ts: hands sockets to a copy of itself. Both print what they have.
import { fstatSync, openSync } from "node:fs";
import { findPredecessor, startSuccessor } from "#agent/os/process/successor.ts";
import { AF_UNIX, openLibc, SOCK_DGRAM, SOCK_FLAGS } from "#agent/os/sys/libc.ts";

const F_GETFL = 3;
const O_NONBLOCK = 0x800;
const libc = openLibc();
const nonBlocking = (sockets: readonly { readonly fd: number }[]): number =>
  sockets
    .map(({ fd }) => libc.fcntl(fd, F_GETFL, 0))
    .filter((flags) => flags > 0 && flags & O_NONBLOCK).length;

const predecessor = findPredecessor();
if (predecessor === undefined) {
  const sockets = Array.from({ length: Number(process.argv[2]) }, (_, i) => ({
    name: `${i}`,
    fd: libc.socket(AF_UNIX, SOCK_DGRAM | SOCK_FLAGS, 0),
  }));
  const options = { withinMs: 120_000, env: {}, seed: [1, 2], unstored: [] } as const;
  const missing = await startSuccessor([], sockets, options, { executable: "/missing" });
  const started = await startSuccessor([], sockets, options);
  console.log(`parent ${nonBlocking(sockets)} ${missing.ok} ${started.ok}`);
} else {
  const parent = process.ppid;
  predecessor.notifyServing();
  // It gets the lowest free number, which must not be one that the runtime still has an entry for.
  const isFile = fstatSync(openSync(process.execPath, "r")).isFile();
  while (process.ppid === parent) await new Promise((resolve) => setTimeout(resolve, 10));
  console.log(`child ${nonBlocking(predecessor.sockets)} ${isFile}`);
}
