// Tests the receive windows of HTTP/2 and HBONE over a long link, in virtual time.
import { expect, test } from "bun:test";
import fc from "fast-check";
import { BUFFER_BYTES_MIN } from "#agent/base/net/window-budget.ts";
import { ChunkQueue } from "#agent/protocol/http2/chunk-queue.ts";
import { FrameBuffers } from "#agent/protocol/http2/frames/frame-buffers.ts";
import { TestWindowBudget } from "#test/support/base/window-budget.ts";
import { BYTES_PER_MS, Http2Link, RTT_MS, type StreamEnd } from "#test/support/http/http2-link.ts";
import { ConnectionWindow } from "./connection-window.ts";
import { WINDOWS } from "./window-sizes.ts";

const MB = 1_000_000;
const GET = "GET / HTTP/1.1\r\nhost: a\r\n\r\n";
const response = (bytes: number) => `HTTP/1.1 200 \r\ncontent-length: ${bytes}\r\n\r\n`;

/** Each function starts a transfer, and returns its receiver. */
function download(link: Http2Link, bytes: number, head = response(bytes)): StreamEnd {
  const { client, server } = link.open(head && GET);
  server.send(head, bytes);
  return client;
}
function upload(
  link: Http2Link,
  bytes: number,
  head = `PUT / HTTP/1.1\r\nhost: a\r\ncontent-length: ${bytes}\r\n\r\n`,
): StreamEnd {
  const { client, server } = link.open(head);
  client.send("", bytes);
  return server;
}

/** Returns the milliseconds until the receiver has this many bytes. */
function receive({ clock }: Http2Link, receiver: StreamEnd, bytes: number): number {
  const startedMs = clock.nowMs();
  clock.until(() => receiver.receivedBytes >= bytes);
  return clock.nowMs() - startedMs;
}

for (const protocol of ["HTTP/2", "HBONE"] as const)
  for (const start of [download, upload])
    test(`an ${protocol} ${start.name} fills a long link within four round trips`, () => {
      const link = new Http2Link(protocol);
      const receiver = start(link, 20 * MB, protocol === "HBONE" ? "" : undefined);
      expect(receive(link, receiver, 20 * MB)).toBeLessThan((20 * MB) / BYTES_PER_MS + 4 * RTT_MS);
      link.cut();
      expect(link.budget.used).toBe(0);
    });

test("a later stream starts with the window that its connection has measured", () => {
  const link = new Http2Link("HTTP/2");
  receive(link, upload(link, 5 * MB), 5 * MB);
  expect(receive(link, upload(link, 2 * MB), 2 * MB)).toBeLessThan(3 * RTT_MS);
});

test("a transfer of a declared length returns its budget while the connection stays open", () => {
  const link = new Http2Link("HTTP/2");
  const receiver = upload(link, 20 * MB);
  receive(link, receiver, 10 * MB);
  expect(link.budget.used).toBeGreaterThan(2 * MB);
  receive(link, receiver, 20 * MB);
  expect(link.budget.used).toBe(0);
});

test("a stream that slows down returns its budget", () => {
  const link = new Http2Link("HBONE");
  const { client, server } = link.open("");
  client.send("", 10 * MB);
  receive(link, server, 10 * MB);
  expect(link.budget.used).toBeGreaterThan(2 * MB);
  for (let i = 0; i < 200; i++) {
    client.send("", MB / 10);
    link.clock.pass(100);
  }
  expect(link.budget.used).toBe(0);
});

test("a stalled stream that has used the whole budget blocks no other, and loses no data", () => {
  const link = new Http2Link("HTTP/2", new TestWindowBudget({ peerBytesMax: 2 * MB }));
  const stalled = download(link, 20 * MB);
  receive(link, stalled, 5 * MB);
  stalled.stream?.pause();
  link.clock.pass(1_000);
  expect(link.budget.used).toBe(2 * MB);
  receive(link, download(link, 3 * MB), 3 * MB);
  stalled.stream?.resume();
  link.clock.pass(5_000);
  expect(stalled.receivedBytes).toBe(response(20 * MB).length + 20 * MB);
});

test("a hundred stalled streams block no other", () => {
  const link = new Http2Link("HTTP/2");
  for (let i = 0; i < 100; i++) upload(link, MB).stream?.pause();
  expect(receive(link, upload(link, 3 * MB), 3 * MB)).toBeLessThan(20 * RTT_MS);
});

/** Other connections' backlog, which leaves no budget. */
const EXHAUSTED_BYTES = 128 << 20;

for (const protocol of ["HTTP/2", "HBONE"] as const)
  for (const start of [download, upload])
    test(`without budget, stalled ${protocol} ${start.name}s hold 4 KiB each and block no other`, () => {
      const link = new Http2Link(protocol);
      // No response ends, because the link cannot reuse a virtual connection.
      const head = start === download ? response(MB) : undefined;
      const begin = () => start(link, 300_000, protocol === "HBONE" ? "" : head);
      const stall = (): StreamEnd => {
        const end = begin();
        end.stream?.pause();
        return end;
      };
      const early = Array.from({ length: 20 }, stall);
      link.clock.pass(1_000);
      link.budget.addBacklog(EXHAUSTED_BYTES);
      receive(link, begin(), 300_000);
      const before = link.sentBytes;
      const late = Array.from({ length: 40 }, stall);
      link.clock.pass(1_000);
      expect((link.sentBytes - before) / late.length).toBeLessThan(BUFFER_BYTES_MIN + 100);
      receive(link, begin(), 300_000);
      for (const end of [...early, ...late]) end.stream?.resume();
      for (const end of [...early, ...late]) receive(link, end, 300_000);
      link.cut();
      expect(link.budget.used).toBe(EXHAUSTED_BYTES);
    });

test("a stream that was idle while the base window fell can still send", () => {
  const link = new Http2Link("HBONE");
  const { client, server } = link.open("");
  client.send("", 20_000);
  link.budget.addBacklog(EXHAUSTED_BYTES);
  receive(link, upload(link, 300_000, ""), 300_000);
  client.send("", 20_000);
  link.clock.pass(1_000);
  expect(server.receivedBytes).toBe(40_000);
});

test.each([
  ["other services have a backlog", 0, 50 << 20],
  ["a backlog has ended", EXHAUSTED_BYTES, 0],
])("a transfer fills a long link when %s", (_, earlierBytes, backlogBytes) => {
  const link = new Http2Link("HTTP/2");
  link.budget.addBacklog(earlierBytes);
  receive(link, upload(link, 200_000), 200_000);
  link.budget.addBacklog(backlogBytes - earlierBytes);
  const ms = receive(link, upload(link, 20 * MB), 20 * MB);
  expect(ms).toBeLessThan((20 * MB) / BYTES_PER_MS + 5 * RTT_MS);
});

test("a peer that ignores a lowered window runs out of credit, and a new stream gets its own", () => {
  const [budget, streams] = [new TestWindowBudget(), { size: 200 }];
  budget.addBacklog(EXHAUSTED_BYTES);
  const window = new ConnectionWindow(WINDOWS, {
    budget,
    streams,
    now: () => 0,
    isLocal: false,
    share: () => "",
    sendCredit() {},
    sendBaseWindow() {},
  });
  window.onSettingsSent("");
  let bytes = 0;
  for (; bytes < 3 * MB && window.take(8); bytes += 8) window.queued(8);
  expect(bytes).toBe(WINDOWS.connection + streams.size * window.baseBytes);
  streams.size++;
  window.onStreamBegin();
  expect(window.take(window.baseBytes)).toBe(true);
});

test("buffered bytes stay within the budget, which returns whole, however streams stall and end", () => {
  const step = fc.tuple(fc.constantFrom("open", "pause", "pause", "resume"), fc.nat(), fc.nat(150));
  const property = fc.property(fc.array(step, { minLength: 12 }), (steps) => {
    const link = new Http2Link("HTTP/2", new TestWindowBudget({ peerBytesMax: MB }));
    const ends = [upload(link, 6 * MB)];
    for (const [action, which, ms] of steps) {
      if (action === "open") ends.push(upload(link, 3 * MB));
      else ends[which % ends.length]?.stream?.[action]();
      link.clock.pass(ms);
      const unread = ends.reduce((left, end) => left - end.receivedBytes, link.sentBytes);
      const framingBytes = link.sentBytes / 500;
      const freeBytes = WINDOWS.connection + ends.length * BUFFER_BYTES_MIN;
      expect(unread - framingBytes).toBeLessThan(freeBytes + link.budget.used);
    }
    link.cut();
    for (const [i, { stream }] of ends.entries()) stream?.[i % 2 === 0 ? "resume" : "reset"]();
    link.clock.pass(1);
    expect(link.budget.used).toBe(0);
  });
  fc.assert(property, { numRuns: 20 });
});

test("data that outlives its connection stays in the budget until it is read", () => {
  const link = new Http2Link("HTTP/2");
  const receiver = download(link, 20 * MB);
  receive(link, receiver, 8 * MB);
  receiver.stream?.pause();
  link.clock.pass(1_000);
  link.cut();
  expect(link.budget.used).toBeGreaterThan(2 * MB);
  receiver.stream?.resume();
  link.clock.pass(1);
  expect(link.budget.used).toBe(0);
});

test("queued content takes no more memory than its size, whatever the sizes of its frames", () => {
  const [queue, bytes] = [new ChunkQueue(16_384, new FrameBuffers()), new Uint8Array(4_096)];
  for (let i = 0; i < 200; i++) queue.add(bytes, 0, i % 2 === 0 ? 1 : 4_096, "chunked");
  const allocated = queue.takeAll().reduce((sum, chunk) => sum + chunk.bytes.length, 0);
  expect(allocated).toBeLessThan(101 * 4_097);
});

test.each([
  ["127.0.0.1:14481", 7, true],
  ["127.0.0.1:14481", 8, false],
  ["::1:14481", 8, false],
  ["10.0.0.1:15006", 8, false],
  ["10.0.0.2:15006", 8, true],
])("a window at %s grows within its first MiB if %d MiB are reserved: %p", (end, mib, grows) => {
  const link = new Http2Link("HTTP/2");
  link.setServerEnd(end);
  link.budget.charge("other", mib << 20);
  const receiver = upload(link, 6 * MB);
  expect(receive(link, receiver, MB) < 8 * RTT_MS).toBe(grows);
  expect(receive(link, receiver, 6 * MB)).toBeLessThan(12 * RTT_MS);
});
