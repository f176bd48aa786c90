// Tests keeping listening sockets in systemd's fd store across restarts.
import { afterAll, describe, expect, test } from "bun:test";
import { createSocket } from "node:dgram";
import { readFileSync } from "node:fs";
import { connect } from "node:net";
import { closeLeftBehind } from "#agent/os/loop/leaked-fds.ts";
import { Loop } from "#agent/os/loop/loop.ts";
import { localEnd } from "#agent/os/loop/socket.ts";
import { mapArena } from "#agent/os/sys/ffi.ts";
import { openLibc } from "#agent/os/sys/libc.ts";
import { openTransparent, UdpListener } from "#agent/os/udp/udp-listener.ts";
import { UdpListeners } from "#agent/os/udp/udp-listeners.ts";
import { isSkipped, NEEDS_ROOT } from "#test/support/base/skip.ts";
import {
  endListeners,
  storedOfThread,
  storedTcpListeners,
  storedToAdopt,
} from "./listener-names.ts";
import { ListenerStore } from "./listener-store.ts";
import { TcpListener } from "./tcp-listener.ts";

const NOTHING = { mappings: [], descriptors: [] };
const loops: Loop[] = [];
const newLoop = (): Loop => {
  const loop = new Loop();
  loops.push(loop);
  return loop;
};
afterAll(() => {
  for (const loop of loops) loop.stop();
});

const dup = (fd: number): number => {
  const copy = openLibc().fcntl(fd, 0, 0); // F_DUPFD. The copy stands for the service manager's.
  expect(copy).toBeGreaterThan(0);
  return copy;
};
const store = (
  kept: readonly { fd: number; name: string }[] = [],
  loop = newLoop(),
  thread = 0,
) => ({
  loop,
  store: new ListenerStore({ thread, notifySocket: undefined, stored: kept }, loop),
});
const listens = (port: number): number =>
  readFileSync("/proc/self/net/tcp", "utf8").split(
    `0100007F:${port.toString(16).toUpperCase().padStart(4, "0")} 00000000:0000 0A`,
  ).length - 1;
const connected = (port: number) =>
  new Promise<{ ended: Promise<string> }>((resolve) => {
    const client = connect(port, "127.0.0.1");
    const ended = new Promise<string>((end) => {
      client.on("data", (data) => end(data.toString()));
      client.on("error", (error: NodeJS.ErrnoException) => end(error.code ?? "error"));
    });
    client.once("connect", () => resolve({ ended }));
  });
const onAccept = (response: string) => ({
  onAccept(stream: import("./tcp.ts").TcpStream): void {
    stream.write(Buffer.from(response), 0, response.length);
    stream.close();
  },
});

test("a client that connects during a restart waits and is served by the next process", async () => {
  const first = store();
  const fd = first.store.open("outbound", "127.0.0.1", 0);
  const { port } = localEnd(first.loop, fd);
  const copy = dup(fd);
  new TcpListener(first.loop, fd, onAccept("first")).close();
  first.loop.libc.close(fd);
  const { ended } = await connected(port);
  const next = store([{ fd: copy, name: "t0" }]);
  expect(next.store.open("outbound", "127.0.0.1", port)).toBe(copy);
  const listener = new TcpListener(next.loop, copy, onAccept("next"));
  await next.loop.start();
  expect(await ended).toBe("next");
  listener.retire();
  expect(listens(port)).toBe(0);
});

test("a stored listener is reused only for its workload, and unused ones are shut down in all copies", async () => {
  const first = store();
  const fd = first.store.open({ workload: "default/reviews" }, "127.0.0.1", 0);
  const { port } = localEnd(first.loop, fd);
  const name = "t0.730bd76c";
  const copies = [dup(fd), dup(fd)];
  const same = store([{ fd: dup(fd), name }]);
  const again = same.store.open({ workload: "default/reviews" }, "127.0.0.1", port);
  expect(localEnd(same.loop, again).port).toBe(port);
  expect(listens(port)).toBe(1);
  same.loop.libc.close(again);
  first.loop.libc.close(fd);
  const { ended } = await connected(port);
  const next = store([{ fd: copies[0] ?? -1, name }]);
  const other = next.store.open({ workload: "default/ratings" }, "127.0.0.1", port);
  expect(copies).not.toContain(other);
  next.store.retireRest("connections");
  expect(await ended).toBe("ECONNRESET");
  expect(listens(port)).toBe(1);
  next.loop.libc.close(other);
  endListeners([{ fd: copies[1] ?? -1, name }]);
});

test("a stored listener is closed if its thread dies before using it", async () => {
  const first = store();
  const fd = first.store.open("inbound", "127.0.0.1", 0);
  const { port } = localEnd(first.loop, fd);
  const dying = store([{ fd: dup(fd), name: "t0" }]);
  first.loop.libc.close(fd);
  expect(listens(port)).toBe(1);
  expect(closeLeftBehind({ descriptors: dying.loop.descriptors, resources: NOTHING })).toBe(1);
  expect(listens(port)).toBe(0);
});

test("stored listeners go to their own thread, or to another if there are fewer threads", () => {
  const kept = [
    { fd: 3, name: "t0" },
    { fd: 4, name: "t1.12345678" },
    { fd: 5, name: "t12" },
    { fd: 6, name: "stranger" },
  ];
  expect(storedOfThread(1, 16, kept).map(({ fd }) => fd)).toEqual([4]);
  expect(storedOfThread(0, 16, kept).map(({ fd }) => fd)).toEqual([3]);
  expect(storedOfThread(0, 2, kept).map(({ fd }) => fd)).toEqual([3, 5]);
  expect(storedOfThread(0, 1, kept).map(({ fd }) => fd)).toEqual([3, 4, 5]);
});

const datagramsOf = { datagramsOf: "default/client 14481" };
const sendDatagram = (port: number, text: string): Promise<void> => {
  const socket = createSocket("udp4");
  return new Promise((resolve) =>
    socket.send(text, port, "127.0.0.1", () => {
      socket.close();
      resolve();
    }),
  );
};
/** Reads datagrams from `fd`. `all` resolves once `count` have arrived. */
function receive(loop: Loop, fd: number, count: number) {
  const texts: string[] = [];
  const all = Promise.withResolvers<readonly string[]>();
  const listener = new UdpListener(loop, fd, false, {
    onDatagram({ bytes, start, end }) {
      texts.push(Buffer.from(bytes.slice(start, end)).toString());
      if (texts.length === count) all.resolve(texts);
    },
  });
  return { listener, all: all.promise };
}

/**
 * Detects a hang-up as the service manager does: with an event mask of 0, epoll_ctl(2) reports only
 * EPOLLERR and EPOLLHUP.
 */
function hungUp(fd: number): boolean {
  const libc = openLibc();
  const memory = mapArena(4_096);
  const epoll = libc.epoll_create1(0);
  libc.epoll_ctl(epoll, 1, fd, memory.base);
  const events = libc.epoll_wait(epoll, memory.base, 1, 0);
  libc.close(epoll);
  return events === 1 && ((memory.words[0] ?? 0) & EPOLLHUP) !== 0;
}
const EPOLLHUP = 0x10;

// Only root can open transparent sockets. CI runs as root.
describe.skipIf(isSkipped("transparent sockets", NEEDS_ROOT))("transparent sockets", () => {
  test("datagrams that arrive during a restart are read in order by the next process", async () => {
    const first = store();
    const fd = first.store.open(datagramsOf, "127.0.0.1", 0, openTransparent);
    const { port } = localEnd(first.loop, fd);
    const { name } = first.store.describe(fd);
    expect(name).toMatch(/^t0\.[0-9a-f]{8}\.udp$/);
    const copy = dup(fd);
    new UdpListener(first.loop, fd, false, { onDatagram() {} }).close();
    for (const text of ["one", "two", "three"]) await sendDatagram(port, text);
    const next = store([{ fd: copy, name }]);
    next.store.retireRest("connections");
    expect(next.store.open(datagramsOf, "127.0.0.1", port, openTransparent)).toBe(copy);
    const received = receive(next.loop, copy, 3);
    await next.loop.start();
    expect(await received.all).toEqual(["one", "two", "three"]);
    received.listener.retire();
  });

  test("the first thread takes over the datagram socket and queue of an extra thread of the previous process", async () => {
    const port = 20_000 + (process.pid % 10_000);
    const before = store([], newLoop(), 1);
    const fd = before.store.open({ datagramsOf: ` ${port}` }, "127.0.0.1", port, openTransparent);
    const { name } = before.store.describe(fd);
    const kept = [{ fd: dup(fd), name }];
    before.loop.libc.close(fd);
    await sendDatagram(port, "waited");
    const next = store(storedToAdopt(0, kept));
    expect(storedTcpListeners(1, kept)).toEqual([]);
    const received = Promise.withResolvers<string>();
    const ports = { hostListenerPort: port, inboundPort: 0, containerPort: 0, meshPort: 0 };
    const listeners = new UdpListeners(
      next.loop,
      next.store,
      { ...ports, listensIpv6: false },
      {
        takeOutbound: ({ bytes, start, end }) =>
          received.resolve(Buffer.from(bytes.slice(start, end)).toString()),
        takeOfRemoved() {},
        isRedirected: () => false,
        takePlain() {},
        takeContainer() {},
        isReady: () => true,
        load() {},
        bug: received.reject,
      },
    );
    listeners.update([], true);
    next.store.retireRest("datagrams");
    await next.loop.start();
    expect(await received.promise).toBe("waited");
    const names = listeners.sockets.map((one) => one.name);
    expect(names).toContain(name);
    expect(names).toContain(name.replace("t1", "t0"));
    listeners.close();
  });

  test("an unused stored datagram socket is shut down, and holders of its copies see the hang-up", async () => {
    const first = store();
    const fd = first.store.open(datagramsOf, "127.0.0.1", 0, openTransparent);
    const { name } = first.store.describe(fd);
    const managers = dup(fd);
    const next = store([{ fd: dup(fd), name }]);
    next.store.retireRest("datagrams");
    expect(hungUp(managers)).toBe(true);
    first.loop.libc.close(fd);
    first.loop.libc.close(managers);
  });
});
