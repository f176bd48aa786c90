// Tests the shedding of a shared UDP listener, on real sockets.
import { expect, test } from "bun:test";
import { writeSockaddr } from "#agent/os/loop/address.ts";
import { ARGUMENTS_AT, Loop, SCRATCH_AT } from "#agent/os/loop/loop.ts";
import { getOption } from "#agent/os/loop/socket.ts";
import { SOL_SOCKET } from "#agent/os/sys/libc.ts";
import { freePort } from "#test/support/base/free-port.ts";
import { isSkipped, NEEDS_PRIVILEGES } from "#test/support/base/skip.ts";
import { openUdp, UdpListener } from "./udp-listener.ts";

const SO_RCVBUF = 8;
const ROUNDS = 200;
/** A round adds more than the listener reads, so that an unprotected queue overflows. */
const FLOOD_PER_ROUND = 200;
const testAsRoot = test.skipIf(isSkipped("load shedding", NEEDS_PRIVILEGES));

function bound(loop: Loop, address: string, port: number): number {
  const opened = openUdp(loop, address, port);
  if (!opened.ok) throw new Error(opened.error);
  return opened.value;
}

testAsRoot("a flood costs another sender none of its datagrams", async () => {
  const loop = new Loop();
  const port = await freePort();
  const [flooder, quiet] = [bound(loop, "127.0.0.2", 0), bound(loop, "127.0.0.3", 0)];
  const received = new Map<string, number>();
  const listener = new UdpListener(loop, bound(loop, "127.0.0.1", port), false, {
    onDatagram: ({ from }) =>
      void received.set(from.address, (received.get(from.address) ?? 0) + 1),
    shedsBy: "source address",
  });
  const send = (fd: number): void => {
    const length = writeSockaddr(loop.arena.bytes, ARGUMENTS_AT, "127.0.0.1", port);
    loop.libc.sendto(fd, loop.at(SCRATCH_AT), 1_000, 0, loop.at(ARGUMENTS_AT), length);
  };
  const read = (): void => {
    loop.scheduler.startSlice(Number.POSITIVE_INFINITY);
    listener.onReady();
  };
  try {
    expect(getOption(loop, listener.fd, SOL_SOCKET, SO_RCVBUF)).toBe(8 << 20);
    for (let round = 0; round < ROUNDS; round++) {
      for (let i = 0; i < FLOOD_PER_ROUND; i++) send(flooder);
      send(quiet);
      read();
    }
    // The flood has kept the listener busy.
    expect(received.get("127.0.0.2")).toBeGreaterThan(0.9 * ROUNDS * 63);
    for (let round = 0; round < ROUNDS; round++) read();
    expect(received.get("127.0.0.3")).toBe(ROUNDS);

    received.clear();
    send(flooder);
    read();
    expect(received.get("127.0.0.2")).toBe(1);
  } finally {
    for (const fd of [flooder, quiet, listener.fd]) loop.libc.close(fd);
  }
});
