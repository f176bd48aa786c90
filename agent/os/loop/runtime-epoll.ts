// Finds the runtime's epoll fd, which loop.ts registers in its own epoll set. Neither runtime exposes it.

import { readdirSync } from "node:fs";
import { readLink, readText } from "#agent/io/host-files.ts";
import { readSocketTable } from "#agent/io/socket-table.ts";
import { isBun } from "#agent/os/sys/runtime.ts";

/** A listening socket in the runtime's epoll set. */
interface Probe {
  readonly fd: number;
  stop(): void | Promise<void>;
}

/**
 * Finds the epoll fd of this thread's runtime loop: the only one that lists a socket just opened by
 * this thread. A process has one per worker thread, so counting or picking the newest would be a
 * guess.
 */
export async function findRuntimeEpoll(): Promise<number> {
  const probe = isBun ? openBunProbe() : await openNodeProbe();
  try {
    // Another set lists the same number while a copy of an earlier socket is open, for example in a
    // child process. Old kernels do not list the inode.
    const inodeHex = Number(targetOf(`${probe.fd}`).replace(/\D/g, "")).toString(16);
    const listed = new RegExp(`^tfd: +${probe.fd} (?!.* ino:(?!${inodeHex} ))`, "m");
    for (const name of readdirSync("/proc/self/fd")) {
      if (
        targetOf(name) === "anon_inode:[eventpoll]" &&
        listed.test(readText(`/proc/self/fdinfo/${name}`) ?? "")
      ) {
        return Number(name);
      }
    }
  } finally {
    await probe.stop();
  }
  throw new Error(
    "found no epoll fd of the runtime on this thread: /proc must be mounted and readable",
  );
}

/** Needs no socket table. Reading it takes 10 ms or more, because the kernel walks every hash bucket. */
function openBunProbe(): Probe {
  const { Bun: bun } = globalThis as unknown as { Bun: { listen(options: object): Probe } };
  return bun.listen({ hostname: "127.0.0.1", port: 0, socket: { data() {} } });
}

async function openNodeProbe(): Promise<Probe> {
  const server = process.getBuiltinModule("node:net").createServer();
  await new Promise<void>((resolve, reject) => {
    server.once("error", reject);
    server.listen(0, "127.0.0.1", () => resolve());
  });
  const address = server.address();
  const port = address !== null && typeof address === "object" ? address.port : 0;
  return {
    get fd() {
      return findListenerFd(port);
    },
    stop: () => new Promise<void>((resolve) => server.close(() => resolve())),
  };
}

/**
 * Finds the fd of our socket that listens on a port of 127.0.0.1, because node:net does not expose
 * it.
 */
function findListenerFd(port: number): number {
  const inode = readSocketTable("tcp", "listen").find(
    ({ local }) => local.address === "127.0.0.1" && local.port === port,
  )?.inode;
  const fd = readdirSync("/proc/self/fd").find((name) => targetOf(name) === `socket:[${inode}]`);
  if (fd === undefined) throw new Error("found no fd of the probe socket in /proc/self/fd");
  return Number(fd);
}

function targetOf(name: string): string {
  return readLink(`/proc/self/fd/${name}`) ?? ""; // the directory's own fd is already closed
}
