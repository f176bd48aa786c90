// Dials from a port below 1024, for a client that used one. NFS and rsh take such a port as proof
// of root on the client's host (ADR 136).
import { type PlainTarget, PRIVILEGED_PORT_MAX } from "#agent/base/net/net.ts";
import { err, type Result } from "#agent/base/result.ts";
import type { Loop } from "#agent/os/loop/loop.ts";
import { connectTcp, type DialFrom, type DialOptions } from "#agent/os/loop/socket.ts";

/** The range of Linux's NFS client (sunrpc.min_resvport), which avoids most servers' ports. */
const PORT_MIN = 665;
const PORTS = PRIVILEGED_PORT_MAX - PORT_MIN + 1;
/** Bounds the work for one dial when most ports are taken. */
const TRIES_MAX = 64;

/**
 * Like connectTcp(), but takes another source port if `from.port` is absent or in use. With
 * `from.isPrivileged` that port is below 1024 too, and the dial fails with EADDRINUSE without one.
 */
export function connectFrom(
  loop: Loop,
  to: Pick<PlainTarget, "address" | "port"> & DialOptions,
  from: DialFrom | undefined,
): Result<number, string> {
  const connect = (port: number) =>
    connectTcp(loop, to.address, to.port, from && { ...from, port }, to);
  const wanted = from?.port ? connect(from.port) : undefined;
  if (wanted !== undefined && !isPortInUse(wanted)) return wanted;
  if (from?.isPrivileged !== true) return connect(0);
  for (let tries = 0; tries < TRIES_MAX; tries++) {
    const port = PORT_MIN + Math.floor(Math.random() * PORTS);
    if (port === to.port) continue; // without a listener, the socket could connect to itself
    const fd = connect(port);
    if (!isPortInUse(fd)) return fd;
  }
  return err("EADDRINUSE");
}

const isPortInUse = (fd: Result<number, string>): boolean => !fd.ok && fd.error.startsWith("EADDR");
