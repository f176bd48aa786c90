// Tests a gateway's UDP ports on real loopback sockets.
import { afterEach, beforeEach, expect, test } from "bun:test";
import { createSocket, type Socket } from "node:dgram";
import { once } from "node:events";
import type { DirectDatagram } from "#agent/base/net/datagrams.ts";
import { Loop } from "#agent/os/loop/loop.ts";
import { ListenerStore } from "#agent/os/tcp/listener-store.ts";
import { gatewayPort } from "#agent/policy/gateway-ports.ts";
import { UdpGateways } from "./udp-gateways.ts";

let loop: Loop;
let gateways: UdpGateways;
let port: number;
/** The data path's handler of datagrams. Default: an echo. */
let take: (datagram: DirectDatagram) => void;
const logged: string[] = [];
const sockets: Socket[] = [];
const echo = (datagram: DirectDatagram): void => {
  const { bytes, start, end } = datagram;
  expect(datagram.replySender().send(bytes, start, end)).toBe(true);
};

async function bound(address: string, at = 0): Promise<Socket> {
  const socket = createSocket({ type: address.includes(":") ? "udp6" : "udp4" });
  sockets.push(socket);
  socket.bind(at, address);
  await once(socket, "listening");
  return socket;
}

beforeEach(async () => {
  const probe = await bound("0.0.0.0");
  port = probe.address().port;
  await new Promise<void>((resolve) => probe.close(resolve));
  sockets.length = 0;
  logged.length = 0;
  take = echo;
  loop = new Loop();
  await loop.start();
  const record = (message: string): void => void logged.push(message);
  gateways = new UdpGateways({
    loop,
    store: new ListenerStore({ thread: 0, notifySocket: undefined, stored: [] }, loop),
    log: { error: record, warn: record, info: record, debug: record },
    listensIpv6: true,
    take: (datagram) => take(datagram),
    bug: (error) => void logged.push(String(error)),
  });
});
afterEach(() => {
  gateways.close();
  loop.stop();
  for (const socket of sockets) socket.close();
  sockets.length = 0;
});

const serve = (...ports: readonly number[]): void =>
  gateways.update(
    ports.map((one) => ({
      workload: 0,
      at: gatewayPort(one, { is: "agent" }),
      routes: [],
      listeners: [],
    })),
  );

/** Sends a datagram and returns `ADDRESS:PORT LENGTH` of the reply, or undefined if none came. */
async function request(
  address: string,
  length = 10,
  withinMs = 2_000,
): Promise<string | undefined> {
  const client = await bound(address.includes(":") ? "::1" : "127.0.0.1");
  client.send(Buffer.alloc(length, 7), port, address);
  return new Promise((resolve) => {
    const timer = setTimeout(() => resolve(undefined), withinMs);
    client.once("message", (bytes, from) => {
      clearTimeout(timer);
      const isWhole = bytes.every((byte) => byte === 7);
      resolve(`${from.address}:${from.port} ${isWhole ? bytes.length : "altered"}`);
    });
  });
}

test("replies come from the address that the client used, for both families and any length", async () => {
  serve(port);
  for (const address of ["127.0.0.1", "127.0.0.2", "127.77.0.1", "::1"])
    for (const length of [0, 1, 1_400, 9_000, 60_000])
      expect(await request(address, length)).toBe(`${address}:${port} ${length}`);
  expect(logged).toEqual([]);
});

test("a reply from a different buffer than the datagram's is sent too", async () => {
  take = (datagram) => void datagram.replySender().send(new Uint8Array(200).fill(7), 50, 150);
  serve(port);
  expect(await request("127.0.0.2")).toBe(`127.0.0.2:${port} 100`);
});

test("a port in use is logged once, and served when it becomes free", async () => {
  const other = await bound("0.0.0.0", port);
  serve(port);
  expect(logged).toEqual([expect.stringContaining(`cannot listen on 0.0.0.0:${port}: EADDRINUSE`)]);
  expect(await request("::1")).toBe(`::1:${port} 10`);
  sockets.splice(sockets.indexOf(other), 1);
  other.close();
  while (logged.length < 2) await Bun.sleep(20);
  expect(await request("127.0.0.1")).toBe(`127.0.0.1:${port} 10`);
});

test("after a handover new datagrams are not read, and pending replies are still sent", async () => {
  const pendingReplies: (() => void)[] = [];
  take = (datagram) => {
    const replier = datagram.replySender();
    pendingReplies.push(() => void replier.send(new Uint8Array(10).fill(7), 0, 10));
  };
  serve(port);
  const reply = request("127.0.0.2");
  while (pendingReplies.length === 0) await Bun.sleep(5);
  gateways.handOver();
  pendingReplies[0]?.();
  expect(await reply).toBe(`127.0.0.2:${port} 10`);
  expect(await request("127.0.0.1", 10, 100)).toBeUndefined();
  expect(pendingReplies).toHaveLength(1);
});

test("a port without a Gateway is released, and late replies are dropped", async () => {
  let late: (() => boolean) | undefined;
  take = (datagram) => {
    const replier = datagram.replySender();
    late = () => replier.send(new Uint8Array(1), 0, 1);
  };
  serve(port);
  const reply = request("127.0.0.1", 10, 300);
  while (late === undefined) await Bun.sleep(5);
  serve();
  expect(late()).toBe(false);
  expect(await reply).toBeUndefined();
  await bound("0.0.0.0", port);
});
