// Tests which waits of an opaque connection are responses, blocking reads and stalls.
import { expect, test } from "bun:test";
import { ResponseCounters } from "#agent/observe/metrics/request-metrics.ts";
import { ResponseTimer } from "./response-timer.ts";

class Connection {
  readonly durations: number[] = [];
  readonly counts = { stalls: 0, blocking: 0, wait: 0, initial: 0 };
  readonly counters = new ResponseCounters(
    {
      counter: (name) => ({
        add: (amount = 1) => {
          this.counts[/stalls|blocking|wait|initial/.exec(name)?.[0] as "wait"] += amount;
        },
      }),
      histogram: () => ({ observe: (ms) => this.durations.push(ms) }),
    },
    {},
    undefined,
  );
  readonly #timer = new ResponseTimer();
  #nowMs = 0;

  /** Sends 10 bytes. */
  send(): this {
    this.#timer.onClientBytes(this.#nowMs, 10);
    return this;
  }
  reply(bytes = 100): this {
    this.#timer.onServerBytes(this.#nowMs, bytes, this.counters);
    return this;
  }
  wait(ms: number, unreadBytes?: number): this {
    const timer = this.#timer;
    this.#nowMs += ms;
    while (timer.pollDueMs <= this.#nowMs)
      timer.poll(
        timer.pollDueMs,
        timer.pollDueMs,
        { unreadByPeer: () => unreadBytes },
        this.counters,
      );
    return this;
  }
  /** Makes ten fast calls a second. */
  calls(count: number): this {
    for (let i = 0; i < count; i++) this.send().wait(1).reply().wait(99);
    return this;
  }
}
const open = () => new Connection();

test("a response lasts from the client's last byte to the server's first, and a greeting is none", () => {
  expect(open().reply().send().wait(5).send().wait(3).reply().wait(2).reply().durations).toEqual([
    3,
  ]);
});

test("the first six responses of a connection are its initial ones", () => {
  expect([2, 50].map((calls) => open().reply().calls(calls).counts.initial)).toEqual([2, 6]);
});

test("an unread request stalls each second, and a blocking read or an idle pool never", () => {
  expect(open().send().wait(3_500, 10).counts.stalls).toBe(3);
  expect(open().calls(200).send().wait(60_000, 0).counts.stalls).toBe(0);
  expect(open().calls(200).wait(60_000).counts.stalls).toBe(0);
});

test("a wait for a server that has read the request counts while it lasts, for an hour", () => {
  expect(open().calls(5).send().wait(900, 0).reply().wait(9_000).counts.wait).toBe(0);
  expect(open().calls(5).send().wait(3_500, 0).reply().wait(9_000).counts.wait).toBe(3);
  expect(open().calls(5).send().wait(60_000, 0).counts.wait).toBe(60);
  expect(open().calls(5).send().wait(9_000_000, 0).counts.wait).toBe(3_600);
  const [oneWay, subscriber] = [open(), open().calls(1).wait(600).reply()];
  for (const connection of [oneWay, subscriber])
    expect(connection.send().wait(9_000, 0).counts.wait).toBe(0);
});

test("a client that keeps sending stalls, unless its server reads a one-way stream", () => {
  const multiplexed = open().calls(1);
  const oneWay = open();
  for (let i = 1; i <= 50; i++) {
    multiplexed.send().wait(100, 10 * i);
    oneWay.send().wait(100, 10 * Math.max(1, i - 10));
  }
  expect([multiplexed.counts.stalls, oneWay.counts.stalls]).toEqual([5, 0]);
});

test("towards a remote server, only a connection with a history of ordinary calls stalls", () => {
  const freeze = (connection: Connection) => connection.send().wait(2_020).reply(5);
  expect(freeze(freeze(open().calls(200)).calls(30)).counts.stalls).toBe(4);
  const worker = freeze(open()).calls(200);
  const subscriber = open().calls(200).wait(600).reply();
  const besideOthers = open().calls(200);
  besideOthers.counters.respondedMs = 20_900;
  for (const connection of [worker, subscriber, besideOthers])
    expect(freeze(connection).counts.stalls).toBe(0);
});

test("a worker whose queue runs empty stalls once, for a limited time", () => {
  const drainQueue = (worker: Connection) => worker.calls(200).send().wait(900_000).reply();
  expect(drainQueue(drainQueue(open())).counts.stalls).toBe(30);
});

test("an unread upload stalls only once the server responds to no other connection", () => {
  const upload = open().send();
  upload.counters.respondedMs = 900;
  expect(upload.wait(1_000, 10).counts.stalls).toBe(0);
  expect(upload.wait(1_000, 10).counts.stalls).toBe(1);
});

test("timeouts, acknowledgements and streams are blocking reads, and slow queries are not", () => {
  const timeOut = (connection: Connection) => connection.send().wait(1_050).reply(5);
  expect(timeOut(timeOut(open())).send().wait(300).reply().counts.blocking).toBe(3);
  expect(open().send().wait(1).send().wait(300).reply().counts.blocking).toBe(1);
  expect(open().calls(1).wait(600).reply().send().wait(300).reply().counts.blocking).toBe(1);
  expect(open().send().wait(1_001).reply().send().wait(2_630).reply(5).counts.blocking).toBe(0);
});
