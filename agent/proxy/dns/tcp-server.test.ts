// Tests the agent's DNS server over TCP.
import { expect, test } from "bun:test";
import { decode, streamDecode, streamEncode } from "dns-packet";
import { SeededRandom } from "#agent/base/clock.ts";
import { IGNORE, type Stream, type StreamHandler } from "#agent/base/net/net.ts";
import { frameForTcp } from "#agent/protocol/dns.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { dnsResponseTo } from "#test/support/network/dns-messages.ts";
import { MemoryFabric } from "#test/support/network/memory-network.ts";
import { DnsServer } from "./server.ts";
import { DNS_IDLE_MS, DNS_STREAMS_MAX, DnsTcpServer, forwardOverTcp } from "./tcp-server.ts";

const RESOLVERS = ["10.0.0.1", "10.0.0.2"];
const REVIEWS = ["240.240.0.7", "2001:2::7"];

/**
 * A fake resolver. It sends one response per query. For a zone transfer it sends many and closes
 * the connection.
 */
function serveResolver(stream: Stream): void {
  let got = Buffer.alloc(0);
  const onData = (_s: Stream, bytes: Uint8Array, start: number, end: number): void => {
    got = Buffer.concat([got, bytes.subarray(start, end)]);
    if (got.length < 2 || got.length < 2 + got.readUInt16BE(0)) return;
    const query = got.subarray(2);
    got = Buffer.alloc(0);
    const isTransfer = decode(query).questions?.[0]?.type === "AXFR";
    const responses = Array.from({ length: isTransfer ? 200 : 1 }, () =>
      frameForTcp(dnsResponseTo(query)),
    );
    const all = Buffer.concat(responses);
    for (let at = 0; at < all.length; ) at += stream.write(all, at, all.length);
    if (isTransfer) stream.close();
  };
  stream.handler = { ...IGNORE, onData, onEnd: () => stream.close() };
}

function setUpTcp() {
  const clock = new VirtualClock();
  const fabric = new MemoryFabric({ splits: true }, { clock, random: new SeededRandom(5) });
  const agent = fabric.host("10.0.0.9");
  let id = 1;
  const names = new DnsServer(
    { fallbackResolvers: RESOLVERS, searchDomains: [], hasIpv6: true },
    {
      resolveName: (name) => (name === "reviews" ? REVIEWS : "not_ours"),
      timers: clock,
      randomId: () => id++,
      forwarders: {
        open: (resolver, _transport, events) => forwardOverTcp(agent, resolver, events),
      },
    },
  );
  const streams = new DnsTcpServer({ names, timers: clock, network: agent });
  fabric.plain.set("10.0.0.9:15053", (stream) => streams.accept(stream, "10.0.0.1"));
  fabric.plain.set("10.0.0.1:53", serveResolver);
  const received: Buffer[] = [];
  let isClosed = false;
  const app = fabric.host("10.0.0.8").dial(
    { is: "plain", address: "10.0.0.9", port: 15_053 },
    {
      onOpen() {},
      onData: (_s, bytes, start, end) => received.push(Buffer.from(bytes.subarray(start, end))),
      onWritable() {},
      onEnd() {},
      onClose: () => {
        isClosed = true;
      },
    },
  );
  clock.until(() => app.isOpen);
  const dial = (handler: StreamHandler): Stream => {
    const to = { is: "plain" as const, address: "10.0.0.9", port: 15_053 };
    return fabric.host("10.0.0.8").dial(to, handler);
  };
  return {
    clock,
    app,
    dial,
    streams,
    received: () => Buffer.concat(received),
    isClosed: () => isClosed,
  };
}

test("split and pipelined queries each get a response in its own frame", () => {
  const { clock, app, received } = setUpTcp();
  const both = Buffer.concat([
    streamEncode({
      type: "query",
      id: 1,
      flags: 256,
      questions: [{ type: "A", name: "example.org" }],
    }),
    streamEncode({
      type: "query",
      id: 2,
      flags: 256,
      questions: [{ type: "A", name: "reviews" }],
    }),
  ]);
  for (let at = 0; at < both.length; ) {
    at += app.write(both, at, both.length);
    clock.pass(5);
  }
  clock.pass(1_000);
  const first = received();
  const second = first.subarray(2 + first.readUInt16BE(0));
  const responses = [first, second].map((bytes) => streamDecode(bytes));
  expect(new Map(responses.map((packet) => [packet.id, packet.answers?.[0]]))).toMatchObject(
    new Map([
      [1, { name: "example.org", data: "192.0.2.1" }],
      [2, { name: "reviews", data: "240.240.0.7" }],
    ]),
  );
});

test("a zone transfer is relayed completely, after the earlier responses", () => {
  const { clock, app, received } = setUpTcp();
  const query = (type: "A" | "AXFR", id: number): Buffer =>
    streamEncode({ type: "query", id, flags: 256, questions: [{ type, name: "corp.example" }] });
  const both = Buffer.concat([query("A", 1), query("AXFR", 2)]);
  for (let at = 0; at < both.length; clock.pass(1)) at += app.write(both, at, both.length);
  clock.pass(5_000);
  const ids: number[] = [];
  for (let rest = received(); rest.length > 0; rest = rest.subarray(2 + rest.readUInt16BE(0)))
    ids.push(rest.readUInt16BE(2));
  expect(ids).toEqual([1, ...Array(200).fill(2)]);
});

test("idle connections do not block a query", () => {
  const { clock, streams, dial } = setUpTcp();
  for (let i = 0; i < 2 * DNS_STREAMS_MAX; i++) dial(IGNORE);
  clock.pass(100);
  expect(streams.open).toBe(DNS_STREAMS_MAX);
  let response = Buffer.alloc(0);
  const app = dial({
    ...IGNORE,
    onData: (_stream, bytes, start, end) => {
      response = Buffer.concat([response, bytes.subarray(start, end)]);
    },
  });
  clock.until(() => app.isOpen);
  const questions = [{ type: "A" as const, name: "reviews" }];
  const question = streamEncode({ type: "query", id: 7, flags: 256, questions });
  for (let at = 0; at < question.length; clock.pass(5))
    at += app.write(question, at, question.length);
  clock.pass(1_000);
  expect(streamDecode(response).answers).toMatchObject([{ data: "240.240.0.7" }]);
});

test("an idle connection is closed", () => {
  const { clock, isClosed, streams } = setUpTcp();
  clock.pass(DNS_IDLE_MS + 100);
  expect([isClosed(), streams.open]).toEqual([true, 0]);
});
