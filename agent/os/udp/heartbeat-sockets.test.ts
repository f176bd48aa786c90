// Tests sending and polling heartbeats on real UDP sockets.
import { afterEach, expect, test } from "bun:test";
import { spawnSync } from "node:child_process";
import { createSocket } from "node:dgram";
import { resolve } from "node:path";
import { closeLeftBehind } from "#agent/os/loop/leaked-fds.ts";
import { Loop } from "#agent/os/loop/loop.ts";
import { isSkipped, NEEDS_PRIVILEGES } from "#test/support/base/skip.ts";
import { HeartbeatSockets } from "./heartbeat-sockets.ts";

const open: HeartbeatSockets[] = [];
afterEach(() => {
  for (const one of open.splice(0)) one.close();
});
const token = (byte: number): Uint8Array => Uint8Array.from({ length: 16 }, (_, i) => byte + i);

function pair(address: string) {
  const [one, other] = [new HeartbeatSockets(new Loop()), new HeartbeatSockets(new Loop())];
  open.push(one, other);
  const portOf = ({ ports }: HeartbeatSockets): number =>
    (address.includes(":") ? ports.ipv6 : ports.ipv4) ?? 0;
  one.setPlan({
    sent: [{ address, port: portOf(other), token: token(1) }],
    awaited: [{ token: token(2) }],
  });
  other.setPlan({
    sent: [{ address, port: portOf(one), token: token(2) }],
    awaited: [{ token: token(3) }, { token: token(1) }],
  });
  return { one, other, portOf };
}

for (const address of ["127.0.0.1", "::1"])
  test(`heartbeats queue in the socket until they are polled, over ${address}`, () => {
    const { one, other } = pair(address);
    one.exchange();
    one.exchange();
    expect(other.exchange()).toBe(0b10);
    expect(other.exchange()).toBe(0);
    expect(one.exchange()).toBe(0b1);
  });

test("heartbeats arrive from a neighbour that uses an address of the other family", () => {
  const { one, other, portOf } = pair("127.0.0.1");
  // Uses the requested port: that of IPv4, by which the other member reaches this one.
  one.setPlan({
    sent: [{ address: "::1", port: portOf(other), token: token(1) }],
    awaited: [{ token: token(2) }],
  });
  one.exchange();
  expect(other.exchange()).toBe(0b10);
  expect(one.exchange()).toBe(0b1);
});

test("datagrams without a valid token are ignored, and a flood does not block heartbeats permanently", async () => {
  const { one, other, portOf } = pair("127.0.0.1");
  const sender = createSocket("udp4");
  const send = (bytes: Uint8Array) =>
    new Promise((resolve) => sender.send(bytes, portOf(other), "127.0.0.1", resolve));
  await send(token(4));
  await send(token(1).subarray(1));
  await send(Uint8Array.of(...token(1), 0));
  expect(other.exchange()).toBe(0);
  for (let i = 0; i < 300; i++) await send(token(4));
  for (let i = 0; i < 5; i++) other.exchange();
  one.exchange();
  expect(other.exchange()).toBe(0b10);
  sender.close();
});

test("heartbeat sockets are closed when their thread dies", () => {
  const loop = new Loop();
  new HeartbeatSockets(loop);
  const { descriptors } = loop;
  expect(closeLeftBehind({ descriptors, resources: { mappings: [], descriptors: [] } })).toBe(2);
});

const FIVE_AGENTS = `
import { Loop } from ${JSON.stringify(resolve("agent/os/loop/loop.ts"))};
import { HeartbeatSockets } from ${JSON.stringify(resolve("agent/os/udp/heartbeat-sockets.ts"))};
const loop = new Loop();
console.log(JSON.stringify([1, 2, 3, 4, 5].map(() => new HeartbeatSockets(loop).ports.ipv4)));
process.exit(0);
`;

test.skipIf(isSkipped("heartbeat ports", NEEDS_PRIVILEGES))(
  "heartbeats use an ephemeral port only if the fixed ones are taken",
  () => {
    const args = ["-n", process.execPath, "-e", FIVE_AGENTS];
    const ports = JSON.parse(spawnSync("unshare", args, { encoding: "utf8" }).stdout);
    expect(ports).toEqual([15_948, 15_949, 15_950, 15_951, expect.any(Number)]);
  },
);
