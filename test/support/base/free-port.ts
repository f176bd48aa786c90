// Finds free ports for programs that take a port number instead of a socket. A port from a bind to
// 0 does not stay free: the kernel may reuse it for any connect() or bind(). So these ports are
// below the ephemeral range, where only an explicit bind() takes one.
import { createSocket } from "node:dgram";
import { readFileSync } from "node:fs";
import { createServer } from "node:net";

/** The lowest port to try, above the agent's own ports. */
const FIRST = 16_384;
const TRIES_MAX = 100;

/**
 * Returns a port that is free for TCP and UDP on all addresses, outside the ephemeral range. Throws
 * if there is none.
 */
export async function freePort(): Promise<number> {
  const ephemeralFirst = Number.parseInt(
    readFileSync("/proc/sys/net/ipv4/ip_local_port_range", "latin1"),
    10,
  );
  const end = ephemeralFirst > FIRST ? ephemeralFirst : 65_536; // On some hosts the ephemeral range leaves no ports below it.
  for (let tries = 0; tries < TRIES_MAX; tries++) {
    const port = FIRST + Math.floor(Math.random() * (end - FIRST));
    if (!(await reserve(port))) continue;
    if ((await isFreeForTcp(port)) && (await isFreeForUdp(port))) return port;
  }
  throw new Error(`no free port between ${FIRST} and ${end} in ${TRIES_MAX} tries`);
}

/** Holds an abstract Unix socket until this process ends, so that no other test gets the port. */
const reserve = (port: number): Promise<boolean> =>
  new Promise((resolve) => {
    const server = createServer().once("error", () => resolve(false));
    server.listen(`\0ironmesh-test-port-${port}`, () => resolve(true)).unref();
  });

const isFreeForTcp = (port: number): Promise<boolean> =>
  new Promise((resolve) => {
    const server = createServer().once("error", () => resolve(false));
    server.listen(port, () => server.close(() => resolve(true)));
  });

const isFreeForUdp = (port: number): Promise<boolean> =>
  new Promise((resolve) => {
    const socket = createSocket("udp4");
    const end = (isFree: boolean) => () => socket.close(() => resolve(isFree));
    socket.once("error", end(false)).bind(port, end(true));
  });
