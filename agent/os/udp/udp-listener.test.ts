// Tests the record lock that gives a UDP socket one reader during an upgrade.
import { expect, test } from "bun:test";
import { createSocket } from "node:dgram";
import { readFileSync } from "node:fs";
import { Loop } from "#agent/os/loop/loop.ts";
import { freePort } from "#test/support/base/free-port.ts";
import { openUdp, UdpListener } from "./udp-listener.ts";

const F_DUPFD = 0;

test("a reader takes its lock again after the process has closed a copy of the socket", async () => {
  const loop = new Loop();
  const port = await freePort();
  const opened = openUdp(loop, "127.0.0.1", port);
  if (!opened.ok) throw new Error(opened.error);
  const fd = opened.value;
  const isLocked = (): boolean => readFileSync(`/proc/self/fdinfo/${fd}`, "utf8").includes("POSIX");
  let onDatagram = (): void => {};
  const listener = new UdpListener(loop, fd, false, { onDatagram: () => onDatagram() });
  const client = createSocket("udp4");
  const deliver = (): Promise<void> =>
    new Promise((resolve) => {
      onDatagram = resolve;
      client.send("x", port, "127.0.0.1");
    });
  await loop.start();
  try {
    await deliver();
    expect(isLocked()).toBe(true);
    loop.libc.close(loop.libc.fcntl(fd, F_DUPFD, 0));
    expect(isLocked()).toBe(false);
    await new Promise<void>((resolve) => loop.wheel.after(50, resolve));
    await deliver();
    expect(isLocked()).toBe(true);
  } finally {
    client.close();
    listener.close();
    await new Promise<void>((resolve) => loop.wheel.after(1, resolve));
    loop.stop();
  }
});
