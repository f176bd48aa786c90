// Tests batched UDP sends and receives (GSO and GRO), and their errors.
import { afterAll, beforeAll, expect, test } from "bun:test";
import type { DatagramSocket } from "#agent/base/net/datagrams.ts";
import { writeSockaddr } from "#agent/os/loop/address.ts";
import { ARGUMENTS_AT, Loop, RECEIVE_AT, RECEIVE_BYTES } from "#agent/os/loop/loop.ts";
import { localEnd, setOption } from "#agent/os/loop/socket.ts";
import { AF_INET, SOCK_DGRAM, SOCK_FLAGS } from "#agent/os/sys/libc.ts";
import { AppDials } from "#agent/os/tcp/transparent-dial.ts";
import { DatagramBatch } from "./datagram-batch.ts";
import { callApp } from "./udp-apps.ts";
import { UdpSocket } from "./udp-socket.ts";

const EINVAL = 22;
const SOL_UDP = 17;
const UDP_GRO = 104;
const loop = new Loop();
const batch = new DatagramBatch(loop);
const encoder = new TextEncoder();
beforeAll(() => loop.start());
afterAll(() => loop.stop());

interface Peer {
  readonly socket: UdpSocket;
  readonly texts: string[];
  refused: number;
  notSent: number;
}

function open(toPort: number, fromPort: number, isGathered = false): Peer {
  const received = { texts: [] as string[], refused: 0, notSent: 0 };
  const end = (port: number) => ({ address: "127.0.0.1", port });
  const socket = UdpSocket.open(
    loop,
    batch,
    { to: end(toPort), from: end(fromPort), usesGro: isGathered },
    {
      onDatagram: (bytes, start, to) => {
        received.texts.push(new TextDecoder().decode(bytes.subarray(start, to)));
      },
      onRefused: () => void received.refused++,
      onNotSent: (datagrams) => {
        received.notSent += datagrams;
      },
    },
  );
  if (typeof socket === "string") throw new Error(socket);
  return Object.assign(received, { socket });
}

/** Returns two sockets that are connected to each other. */
function pair(isGathered: boolean): [Peer, Peer] {
  const [one, other] = [freePort(), freePort()];
  return [open(other, one), open(one, other, isGathered)];
}

/** Returns a port that the kernel chose and that is free again. */
function freePort(): number {
  const fd = bound();
  const { port } = localEnd(loop, fd);
  loop.libc.close(fd);
  return port;
}

function bound(): number {
  const fd = loop.libc.socket(AF_INET, SOCK_DGRAM | SOCK_FLAGS, 0);
  const length = writeSockaddr(loop.arena.bytes, ARGUMENTS_AT, "127.0.0.1", 0);
  expect(loop.libc.bind(fd, loop.at(ARGUMENTS_AT), length)).toBe(0);
  return fd;
}

function sendAll(socket: DatagramSocket, texts: readonly string[]): boolean[] {
  return texts.map((text) => {
    const bytes = encoder.encode(text);
    return socket.send(bytes, 0, bytes.length);
  });
}

async function until(condition: () => boolean): Promise<void> {
  for (const end = Date.now() + 5_000; !condition(); ) {
    if (Date.now() > end) throw new Error("it did not come to that within 5 s");
    await new Promise((resolve) => setTimeout(resolve, 1));
  }
}

const numbered = (count: number, bytes: number): string[] =>
  Array.from({ length: count }, (_, i) => `${i} `.padEnd(bytes, "x"));

const MIXED = [
  ...numbered(5, 100),
  "a shorter one ends those",
  ...numbered(3, 100),
  "",
  ...numbered(2, 1_400),
  "x".repeat(1_401),
  ...numbered(2, 30),
  "y".repeat(60_000),
  ...numbered(70, 700), // More than fits in one system call or one batch, but within the socket buffers of an unprivileged user.
];

for (const isGathered of [false, true])
  test(`the datagrams of one iteration arrive separately and in order, received ${isGathered ? "together" : "one by one"}`, async () => {
    const [from, to] = pair(isGathered);
    expect(sendAll(from.socket, MIXED)).not.toContain(false);
    await until(() => to.texts.length >= MIXED.length);
    expect(to.texts).toEqual(MIXED);
    expect([from.notSent, from.refused]).toEqual([0, 0]);
    for (const one of [from, to]) one.socket.close();
  });

test("a flooded socket has one waiting task, however many events it gets", async () => {
  const { scheduler } = loop;
  const [from, to] = pair(false);
  let waitingMax = 0;
  loop.onIterationEnd = () => {
    waitingMax = Math.max(waitingMax, scheduler.waiting);
    sendAll(from.socket, ["two for", "each read"]);
  };
  Object.defineProperty(scheduler, "isSliceUsed", { value: true, configurable: true });
  sendAll(from.socket, ["first"]);
  await until(() => to.texts.length >= 50).finally(() => {
    loop.onIterationEnd = () => {};
    Reflect.deleteProperty(scheduler, "isSliceUsed");
  });
  expect(waitingMax).toBeLessThan(5);
  for (const one of [from, to]) one.socket.close();
});

test("datagrams of equal length are sent in one system call and pass the kernel as one", async () => {
  const receiver = bound();
  setOption(loop, receiver, SOL_UDP, UDP_GRO, 1);
  const from = open(localEnd(loop, receiver).port, freePort());
  const texts = numbered(10, 120);
  sendAll(from.socket, texts);
  let first = "";
  await until(() => {
    const received = loop.libc.recv(receiver, loop.at(RECEIVE_AT), RECEIVE_BYTES, 0);
    if (received < 0) return false;
    first = new TextDecoder().decode(loop.arena.bytes.slice(RECEIVE_AT, RECEIVE_AT + received));
    return true;
  });
  expect(first).toBe(texts.join(""));
  loop.libc.close(receiver);
  from.socket.close();
});

test("datagrams queued before close() are sent", async () => {
  const [from, to] = pair(false);
  sendAll(from.socket, numbered(3, 50));
  from.socket.close();
  expect(sendAll(from.socket, ["late"])).toEqual([false]);
  await until(() => to.texts.length === 3);
  to.socket.close();
});

test("without GSO support datagrams are sent one by one, and GSO is not tried again", async () => {
  const [from, to] = pair(false);
  const calls = withSendmsg(() => -EINVAL);
  try {
    sendAll(from.socket, numbered(4, 80));
    from.socket.flush();
    sendAll(from.socket, numbered(4, 80));
    from.socket.flush();
  } finally {
    calls.restore();
  }
  await until(() => to.texts.length === 8);
  expect([calls.count, from.notSent]).toEqual([1, 0]);
  for (const one of [from, to]) one.socket.close();
});

test("a closed port is reported, and no datagram is lost once it opens", async () => {
  const [here, there] = [freePort(), freePort()];
  const from = open(there, here);
  sendAll(from.socket, numbered(3, 80));
  await until(() => from.refused > 0);
  const to = open(here, there);
  sendAll(from.socket, numbered(3, 80));
  await until(() => to.texts.length === 3);
  expect(from.notSent).toBe(0);
  for (const one of [from, to]) one.socket.close();
});

test("a send that reports an earlier datagram's error is repeated", async () => {
  const [here, there] = [freePort(), freePort()];
  const from = open(there, here);
  sendAll(from.socket, numbered(1, 80));
  from.socket.flush();
  const to = open(here, there);
  sendAll(from.socket, numbered(3, 80));
  from.socket.flush(); // Flushes before the loop can read the error.
  await until(() => to.texts.length === 3);
  expect([from.refused, from.notSent]).toEqual([1, 0]);
  for (const one of [from, to]) one.socket.close();
});

test("datagrams that the kernel has no buffer space for are counted", () => {
  const from = open(freePort(), freePort());
  const EAGAIN = 11;
  const { libc } = loop;
  const [send, errno] = [libc.send, loop.errno];
  const calls = withSendmsg(() => -EAGAIN);
  Object.assign(libc, { send: () => -1 });
  try {
    sendAll(from.socket, numbered(5, 80));
    from.socket.flush();
  } finally {
    calls.restore();
    Object.assign(libc, { send });
  }
  expect(loop.errno).toBe(errno);
  expect(from.notSent).toBe(5);
  from.socket.close();
});

/** Replaces sendmsg with a failing stub. `result` returns the negated errno. */
function withSendmsg(result: () => number): { readonly count: number; restore(): void } {
  const { libc } = loop;
  const [sendmsg, errno] = [libc.sendmsg, loop.errno];
  const state = {
    count: 0,
    restore(): void {
      Object.assign(libc, { sendmsg });
      Object.assign(loop, { errno });
    },
  };
  Object.assign(libc, {
    sendmsg: () => {
      state.count++;
      return -1;
    },
  });
  Object.assign(loop, { errno: () => -result() });
  return state;
}

test("a flow to an app gets its former port only if no other flow has it", () => {
  const events = { onDatagram() {}, onRefused() {}, onNotSent() {} };
  const call = { address: "127.0.0.1", port: 9, from: "127.0.0.1", fromPort: undefined };
  const formerPort = freePort();
  const apps = new AppDials(loop, false);
  const flows = [1, 2].map(
    () =>
      callApp(
        loop,
        batch,
        apps,
        { ...call, formerPort: { port: formerPort, isShared: false } },
        events,
      ) as DatagramSocket,
  );
  expect(flows.map(({ localPort }) => localPort === formerPort)).toEqual([true, false]);
  for (const flow of flows) flow.close();
});

test.each(["127.0.0.1", "::1"])(
  "a socket on %s takes over a port only once its holder shares it",
  (address) => {
    const events = { onDatagram() {}, onRefused() {}, onNotSent() {} };
    const to = { address, port: 9 };
    const holder = UdpSocket.open(loop, batch, { to }, events) as UdpSocket;
    const path = {
      to,
      from: { address, port: holder.localPort },
      isExclusive: true,
      takesOver: true,
    };
    expect(UdpSocket.open(loop, batch, path, events)).toBe("EADDRINUSE");
    holder.sharePort();
    const next = UdpSocket.open(loop, batch, path, events) as UdpSocket;
    expect(next.localPort).toBe(holder.localPort);
    for (const socket of [holder, next]) socket.close();
  },
);

test("a contended thread delivers a coalesced read over several slices, whole and in order", () => {
  const [sender, receiver] = pair(true);
  const texts = [...numbered(5, 100), "the last is shorter"];
  sendAll(sender.socket, texts);
  batch.run();
  loop.scheduler.isContended = true;
  for (let slices = 1; slices <= texts.length; slices++) {
    loop.scheduler.endSlice();
    loop.arena.bytes.fill(0, RECEIVE_AT, RECEIVE_AT + RECEIVE_BYTES);
    receiver.socket.onReady();
    expect(receiver.texts).toEqual(texts.slice(0, slices));
  }
  for (const { socket } of [sender, receiver]) socket.close();
});
