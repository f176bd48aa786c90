// Tests the TCP keepalive options of outgoing sockets.
import { afterAll, beforeAll, expect, test } from "bun:test";
import type { KeepaliveTimes } from "#agent/base/net/net.ts";
import {
  SO_KEEPALIVE,
  SOL_SOCKET,
  SOL_TCP,
  TCP_KEEPCNT,
  TCP_KEEPIDLE,
  TCP_KEEPINTVL,
} from "#agent/os/sys/libc.ts";
import { ARGUMENTS_AT, Loop } from "./loop.ts";
import { connectTcp, listenTcp, localEnd } from "./socket.ts";

const loop = new Loop();
beforeAll(() => loop.start());
afterAll(() => loop.stop());

const OPTIONS = [
  [SOL_SOCKET, SO_KEEPALIVE],
  [SOL_TCP, TCP_KEEPIDLE],
  [SOL_TCP, TCP_KEEPINTVL],
  [SOL_TCP, TCP_KEEPCNT],
] as const;

/** Reads each of OPTIONS from the kernel. */
function optionsOf(fd: number): number[] {
  const { words } = loop.arena;
  const [length, value] = [ARGUMENTS_AT + 64, ARGUMENTS_AT + 128];
  return OPTIONS.map(([level, name]) => {
    words[length >> 2] = 4;
    loop.libc.getsockopt(fd, level, name, loop.at(value), loop.at(length));
    return words[value >> 2] as number;
  });
}

test("a dialled socket takes each keepalive field from its target, the mesh or the defaults", () => {
  const listener = listenTcp(loop, "127.0.0.1", 0);
  if (!listener.ok) throw new Error(listener.error);
  const { port } = localEnd(loop, listener.value);
  const dialled = (keepalive: KeepaliveTimes | undefined): number[] => {
    const fd = connectTcp(loop, "127.0.0.1", port, undefined, { keepalive });
    if (!fd.ok) throw new Error(fd.error);
    const found = optionsOf(fd.value);
    loop.libc.close(fd.value);
    return found;
  };
  const [isOn] = dialled(undefined);
  expect(isOn).toBe(0);
  expect(dialled({})).toEqual([1, 15, 15, 59]);
  loop.keepalive = { idleSeconds: 40, probes: 3 };
  expect(dialled({ probes: 4 })).toEqual([1, 40, 15, 4]);
  expect(dialled({ idleSeconds: 90, intervalSeconds: 7, probes: 5 })).toEqual([1, 90, 7, 5]);
  loop.libc.close(listener.value);
});
