// Tests a TLS stream with an order of events that real sockets produce only at times.
import { afterAll, beforeAll, expect, spyOn, test } from "bun:test";
import { type CloseReason, IGNORE } from "#agent/base/net/net.ts";
import { Loop, RECEIVE_BYTES } from "#agent/os/loop/loop.ts";
import { TestWindowBudget } from "#test/support/base/window-budget.ts";
import { type RawSocket, TlsStream } from "./tls-stream.ts";

const loop = new Loop();
beforeAll(() => loop.start());
afterAll(() => loop.stop());

test("a half-closed TLS stream that is paused when its peer closes delivers every byte", async () => {
  const closed = Promise.withResolvers<CloseReason>();
  let receivedBytes = 0;
  const stream = new TlsStream(loop, Buffer.from(loop.arena.buffer), {
    ...IGNORE,
    onData(paused, _bytes, start, end) {
      if (receivedBytes === 0) paused.pause();
      receivedBytes += end - start;
    },
    onClose: (_, reason) => closed.resolve(reason),
  });
  stream.setOpen();
  stream.endWrite();
  stream.received(new Uint8Array(100_000));
  stream.ended();
  stream.closed(undefined);
  stream.resume();
  expect([await closed.promise, receivedBytes]).toEqual([{ is: "ended" }, 100_000]);
});

test("a paused TLS stream counts its chunks as backlog, and delivers them in parts that fit the budget", async () => {
  const [budget, othersBytes] = [new TestWindowBudget(), 50 << 20];
  budget.addBacklog(othersBytes);
  loop.budget = budget;
  const sent = Uint8Array.from({ length: 200_000 }, (_, at) => at % 251);
  const parts: Uint8Array[] = [];
  const stalled = Promise.withResolvers<void>();
  const stream = new TlsStream(loop, Buffer.from(loop.arena.buffer), {
    ...IGNORE,
    onData(paused, bytes, start, end) {
      paused.pause();
      if (parts.push(bytes.slice(start, end)) < 30) loop.again({ onReady: () => paused.resume() });
      else stalled.resolve();
    },
  });
  stream.setOpen();
  stream.received(sent.slice());
  await stalled.promise;
  expect(Buffer.concat(parts).equals(sent.subarray(0, 30 * 4_096))).toBe(true);
  expect(budget.used - othersBytes).toBe(sent.length - 30 * 4_096);
  stream.reset();
  expect(budget.used).toBe(othersBytes);
});

/** Its data arrives after the slice has ended. */
function waitingStream(events: string[]): TlsStream {
  const stream = new TlsStream(loop, Buffer.from(loop.arena.buffer), {
    ...IGNORE,
    onData: (_, bytes, start, end) =>
      events.push(Buffer.from(bytes.subarray(start, end)).toString()),
    onEnd: () => events.push("end"),
    onClose: (_, reason) => events.push(reason.is),
  });
  stream.setOpen();
  loop.scheduler.endSlice();
  for (const text of ["a", "b"]) stream.received(new TextEncoder().encode(text));
  expect(events).toEqual([]);
  return stream;
}

test("data that waits for a slice precedes the end of its stream, and a reset", async () => {
  const [ended, reset]: [string[], string[]] = [[], []];
  waitingStream(ended).ended();
  waitingStream(reset).closed({ code: "ECONNRESET" });
  while (ended.length < 3) await new Promise((resolve) => setImmediate(resolve));
  expect([ended.slice(0, 3), reset]).toEqual([
    ["a", "b", "end"],
    ["a", "b", "failed"],
  ]);
});

test("data that waits for a slice counts as unread, as does the rest of a chunk", async () => {
  const waiting = waitingStream([]);
  expect(waiting.hasUnread).toBe(true);
  const afterParts: boolean[] = [];
  const stream: TlsStream = new TlsStream(loop, Buffer.from(loop.arena.buffer), {
    ...IGNORE,
    onData: () => afterParts.push(stream.hasUnread),
  });
  stream.setOpen();
  stream.received(new Uint8Array(RECEIVE_BYTES + 1));
  while (stream.hasUnread || waiting.hasUnread)
    await new Promise((resolve) => setImmediate(resolve));
  expect([waiting.hasUnread, afterParts.at(-2), afterParts.at(-1)]).toEqual([false, true, false]);
});

test("a revoked peer's data that waits for a slice is not delivered", async () => {
  const events: string[] = [];
  waitingStream(events).fail("EKEYREVOKED");
  await new Promise<void>((resolve) => loop.again({ onReady: () => resolve() }));
  expect(events).toEqual(["failed"]);
});

test("bulk transfers take turns, and wait in the kernel instead of holding a chunk each", async () => {
  // On a running clock, a pause of the process would end a slice early and change the turns.
  using _ = spyOn(performance, "now").mockReturnValue(performance.now());
  const transfers = Array.from({ length: 8 }, () => {
    const stream = new TlsStream(loop, Buffer.from(loop.arena.buffer), IGNORE, "external");
    const transfer = { stream, isPaused: false, reads: 0 };
    stream.opened({
      remoteAddress: "10.0.0.1",
      setNoDelay() {},
      terminate() {},
      pause: () => Object.assign(transfer, { isPaused: true }),
      resume: () => Object.assign(transfer, { isPaused: false }),
    } as unknown as RawSocket);
    stream.setOpen();
    return transfer;
  });
  const holding: number[] = [];
  while (transfers.some(({ reads }) => reads < 10)) {
    for (const transfer of transfers.filter(({ isPaused }) => !isPaused)) {
      transfer.reads++;
      loop.scheduler.endSlice();
      transfer.stream.received(new Uint8Array(100_000));
    }
    if (transfers.every(({ reads }) => reads > 1))
      holding.push(transfers.filter(({ stream }) => stream.hasUnread).length);
    await new Promise((resolve) => setImmediate(resolve));
  }
  for (const { stream } of transfers) stream.reset();
  expect(Math.max(...holding)).toBeLessThanOrEqual(2);
  expect(transfers.map(({ reads }) => reads)).toEqual(Array(8).fill(10));
});
