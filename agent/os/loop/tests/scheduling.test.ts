// The loop's scheduler with real sockets. Time is virtual: only handlers advance it.
import { afterEach, expect, spyOn, test } from "bun:test";
import { writeSync } from "node:fs";
import { IGNORE, READ_BYTES_MIN } from "#agent/base/net/net.ts";
import { Loop } from "#agent/os/loop/loop.ts";
import { moreLibc } from "#agent/os/loop/shared-socket.ts";
import { AF_UNIX, SOCK_FLAGS, SOCK_STREAM } from "#agent/os/sys/libc.ts";
import { TcpStream } from "#agent/os/tcp/tcp.ts";

const cleanUps: (() => void)[] = [];
afterEach(() => {
  for (const cleanUp of cleanUps.splice(0)) cleanUp();
});

/** Returns a contended thread. */
async function startThread() {
  const clock = { ms: performance.now() };
  const now = spyOn(performance, "now").mockImplementation(() => clock.ms);
  const loop = new Loop();
  const { scheduler } = loop;
  for (const name of ["bank/web", "shop/web"]) scheduler.enter(scheduler.groupNamed(name));
  clock.ms += 30;
  scheduler.enter(scheduler.root);
  // The loop must not sleep on a clock that stands still.
  loop.onIterationEnd = () => {
    if (scheduler.isIdling) clock.ms += 0.1; // on a host without a free core
    loop.yieldSoon();
  };
  cleanUps.push(() => {
    loop.stop();
    now.mockRestore();
  });
  await loop.start();
  /** Returns a stream of the workload, and a function that sends to it. */
  const connect = (workload: string | undefined, onData: (count: number) => void) => {
    const { arena, at } = loop.scratch;
    moreLibc().socketpair(AF_UNIX, SOCK_STREAM | SOCK_FLAGS, 0, arena.base + at);
    const [own = -1, peer = -1] = arena.words.subarray(at >> 2, (at >> 2) + 2);
    const handler = {
      ...IGNORE,
      onData: (_: unknown, __: unknown, start: number, end: number) => onData(end - start),
    };
    const stream = new TcpStream(loop, own, handler, { address: "", port: 0 }, false);
    if (workload !== undefined) stream.setGroup(scheduler.groupNamed(workload));
    cleanUps.push(() => void [own, peer].map((fd) => loop.libc.close(fd)));
    return { stream, send: (bytes: number) => writeSync(peer, new Uint8Array(bytes)) };
  };
  return { loop, clock, connect };
}

async function until(isDone: () => boolean): Promise<void> {
  while (!isDone()) await new Promise((resolve) => setImmediate(resolve));
}

test("a quiet workload's event overtakes the ready sockets of a busy one, and all are served", async () => {
  const { clock, connect } = await startThread();
  const order: string[] = [];
  const bank = connect("bank/web", () => order.push("bank"));
  const shop = Array.from({ length: 200 }, () =>
    connect("shop/web", () => {
      clock.ms += 0.05;
      if (order.push("shop") === 100) bank.send(1);
    }),
  );
  for (const { send } of shop) send(1);
  await until(() => order.length === 201);
  expect(order.indexOf("bank")).toBeLessThanOrEqual(100 + 6);
});

test("the reads of a slow handler shrink to its slice, and grow when it is fast again", async () => {
  const { clock, connect } = await startThread();
  const reads: number[] = [];
  let [msPerByte, left] = [0.001, 0];
  const { send } = connect("shop/web", (count) => {
    clock.ms += count * msPerByte;
    left -= count;
    reads.push(count);
  });
  const transfer = async (bytes: number): Promise<number[]> => {
    left = send(bytes);
    await until(() => left === 0);
    return reads.splice(0);
  };
  await transfer(10_000);
  expect(Math.max(...(await transfer(10_000)))).toBe(READ_BYTES_MIN);
  msPerByte = 0;
  expect(await transfer(50_000)).toEqual([READ_BYTES_MIN, 50_000 - READ_BYTES_MIN]);
});

test("a pooled connection belongs to its last writer, and an accepted one keeps its group", async () => {
  const { loop, connect } = await startThread();
  const { scheduler, groups } = loop;
  const streams = [undefined, "shop/web"].map((workload) => connect(workload, () => {}).stream);
  const [bank, shop] = [scheduler.groupNamed("bank/web"), scheduler.groupNamed("shop/web")];
  for (const group of [shop, bank, scheduler.root]) {
    scheduler.enter(group);
    for (const stream of streams) stream.write(new Uint8Array(1), 0, 1);
  }
  expect(streams.map(({ fd }) => [bank, shop].indexOf(groups.of(fd)))).toEqual([0, 1]);
});
