// Tests the gossip sockets, including their per-address limits.
import { expect, test } from "bun:test";
import { createSocket } from "node:dgram";
import { connect } from "node:net";
import { freePort } from "#test/support/base/free-port.ts";
import { GossipSocket } from "./gossip-socket.ts";

test("idle streams from one address do not block another member's request", async () => {
  const port = await freePort();
  const config = { port, hasIpv6: false, streamBytesMax: 1_000 };
  const member = new GossipSocket(config, {
    onDatagram() {},
    onRequest: (bytes) => Uint8Array.from(bytes, (byte) => byte + 1),
  });
  await member.listen();
  const silent = await Promise.all(
    Array.from({ length: 200 }, async () => {
      const socket = connect({ host: "127.0.0.1", port, localAddress: "127.0.0.2" });
      socket.on("error", () => {});
      await new Promise<void>((resolve) => socket.once("connect", () => resolve()));
      return socket;
    }),
  );
  const response = await new Promise<Uint8Array | undefined>((resolve) =>
    member.request("127.0.0.1", port, Uint8Array.of(1, 2, 3), resolve),
  );
  expect(response).toEqual(Uint8Array.of(2, 3, 4));
  for (const socket of silent) socket.destroy();
  member.close();
});

test("a datagram flood from one address does not block another member's datagrams", async () => {
  const port = await freePort();
  const received: number[] = [];
  const until = Promise.withResolvers<void>();
  const member = new GossipSocket(
    { port, hasIpv6: false, streamBytesMax: 1_000, datagramsPerSecondMax: 100 },
    {
      onDatagram: ([first = 0]) => {
        received.push(first);
        if (first === 2) until.resolve();
      },
      onRequest: () => undefined,
    },
  );
  await member.listen();
  const flood = createSocket("udp4");
  await new Promise<void>((resolve) => flood.bind(0, "127.0.0.2", resolve));
  const send = (from: typeof flood, byte: number): Promise<void> =>
    new Promise((resolve) => from.send(Uint8Array.of(byte), port, "127.0.0.1", () => resolve()));
  for (let i = 0; i < 150; i++) await send(flood, 1);
  const other = createSocket("udp4");
  await send(other, 2);
  await until.promise;
  expect(received.filter((one) => one === 1).length).toBeLessThanOrEqual(20); // The budget of at most two seconds.
  for (const socket of [flood, other]) socket.close();
  member.close();
});

test("short requests with long responses exhaust only their own address's budget", async () => {
  const port = await freePort();
  const response = new Uint8Array(1_048_576);
  let responses = 0;
  const member = new GossipSocket(
    { port, hasIpv6: false, streamBytesMax: response.length },
    {
      onDatagram() {},
      onRequest: () => {
        responses++;
        return response;
      },
    },
  );
  await member.listen();
  const request = (localAddress: string): Promise<void> =>
    new Promise((resolve) => {
      const socket = connect({ host: "127.0.0.1", port, localAddress });
      socket.on("error", () => {});
      socket.on("close", () => resolve());
      socket.resume().write(Uint8Array.of(0, 0, 0, 1, 7));
    });
  for (let i = 0; i < 20; i++) await request("127.0.0.2");
  expect(responses).toBeLessThan(12);
  responses = 0;
  await request("127.0.0.3");
  expect(responses).toBe(1);
  member.close();
});

test("the port is bound for IPv4 and IPv6, and a second bind fails with EADDRINUSE", async () => {
  const port = await freePort();
  const received: number[] = [];
  const config = { port, hasIpv6: true, streamBytesMax: 1_000 };
  const member = new GossipSocket(config, {
    onDatagram: ([first = 0]) => void received.push(first),
    onRequest: () => undefined,
  });
  await member.listen();
  const other = new GossipSocket(config, { onDatagram() {}, onRequest: () => undefined });
  expect(await other.listen().catch((error: unknown) => error)).toMatchObject({
    code: "EADDRINUSE",
  });
  member.send("127.0.0.1", 9, Uint8Array.of(9)); // This datagram is refused. The next ones must still be sent.
  await Bun.sleep(20);
  for (let i = 0; i < 3; i++) {
    member.send("127.0.0.1", port, Uint8Array.of(4));
    member.send("::1", port, Uint8Array.of(6));
    await Bun.sleep(20);
  }
  for (let i = 0; i < 1_000 && new Set(received).size < 2; i++) await Bun.sleep(5);
  expect(new Set(received)).toEqual(new Set([4, 6]));
  member.close();
});
