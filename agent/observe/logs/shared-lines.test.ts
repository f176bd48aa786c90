// Tests the passing of log lines through shared memory, from LineProducer to LineConsumer.
import { expect, test } from "bun:test";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { LineConsumer, POLL_INTERVAL_MS } from "./line-consumer.ts";
import { CAPACITY_BYTES_MAX, LineProducer, type LinesEvent, SharedLines } from "./shared-lines.ts";

function connected() {
  const clock = new VirtualClock();
  const read = { text: "", dropped: 0 };
  const consumer = new LineConsumer({
    timers: clock,
    write(lines, dropped) {
      read.text += Buffer.from(lines);
      read.dropped += dropped;
    },
  });
  const events: LinesEvent[] = [];
  const producer = new LineProducer((event) => events.push(event));
  const add = (text: string) => producer.add({ bytes: Buffer.from(text), length: text.length });
  const deliver = (): void => {
    for (const event of events.splice(0)) consumer.onEvent(7, { is: "stdout" }, event);
  };
  return { clock, read, consumer, producer, events, add, deliver };
}

test("a line after a pause is read at once, and the following lines need no message", () => {
  const { clock, read, events, add, deliver } = connected();
  add("a");
  deliver();
  expect(read.text).toBe("a\n");
  for (const line of "bcd") {
    add(line);
    clock.pass(POLL_INTERVAL_MS);
  }
  expect([read.text, events]).toEqual(["a\nb\nc\nd\n", []]);
  clock.pass(POLL_INTERVAL_MS);
  add("e");
  deliver();
  expect(read.text).toEndWith("e\n");
});

test("threads that log in turns need one notification each", () => {
  const { clock, read, consumer } = connected();
  let notifications = 0;
  const producers = [1, 2].map(
    (thread) =>
      new LineProducer((event) => {
        if (event.is === "needs_read") notifications++;
        consumer.onEvent(thread, { is: "stdout" }, event);
      }),
  );
  for (let i = 0; i < 100; i++) {
    for (const producer of producers) producer.add({ bytes: Buffer.from("a"), length: 1 });
    clock.pass(POLL_INTERVAL_MS / 10);
  }
  expect([notifications, read.text]).toEqual([2, "a\n".repeat(200)]);
});

test("a full batch is read before the next poll", () => {
  const { read, events, add, deliver } = connected();
  add("");
  deliver();
  for (let i = 0; i < 300; i++) add("x".repeat(1_023));
  expect(events).toEqual([{ is: "needs_read" }]);
  deliver();
  expect(read.text).toHaveLength(1 + 300 * 1_024);
});

test("unread lines survive the release of their memory, and the death of their thread", () => {
  const { read, consumer, producer, add, deliver } = connected();
  add("a");
  deliver();
  add("b");
  producer.release();
  add("c");
  deliver();
  add("d");
  consumer.onThreadExit(7);
  expect(read.text).toBe("a\nb\nc\nd\n");
});

test("while the main thread is stalled, lines keep their order in bounded memory, and drops are counted", () => {
  const { read, producer, events, add, deliver } = connected();
  for (let i = 0; i < 3_000; i++) add(`${i}`.padEnd(3_999));
  deliver();
  const numbers = read.text.trim().split("\n").map(Number);
  expect(numbers).toEqual([...Array(3_000 - read.dropped).keys()]);
  expect(read.text.length).toBeWithin(CAPACITY_BYTES_MAX, 2 * CAPACITY_BYTES_MAX);
  producer.shrink();
  expect(events).toEqual([{ is: "replaced", memory: undefined }]);
});

test("lines that a real thread appends during reads arrive whole, once and in order", async () => {
  const count = 200_000;
  const program = `import { SharedLines } from "${import.meta.dir}/shared-lines.ts";
    self.onmessage = ({ data }) => {
      const shared = new SharedLines(data);
      for (let i = 0; i < ${count}; i++) {
        const bytes = Buffer.from(String(i));
        shared.append({ bytes, length: bytes.length });
      }
      postMessage("done");
    };`;
  const memory = new SharedArrayBuffer(CAPACITY_BYTES_MAX);
  const shared = new SharedLines(memory);
  const worker = new Worker(URL.createObjectURL(new Blob([program])));
  let isDone = false;
  for (const event of ["message", "error"]) worker.addEventListener(event, () => (isDone = true));
  worker.postMessage(memory);
  let text = "";
  while (!isDone) {
    await new Promise(setImmediate);
    text += Buffer.from(shared.take().lines);
  }
  worker.terminate();
  const lines = text.trim().split("\n");
  expect([lines.length, lines.find((line, i) => line !== `${i}`)]).toEqual([count, undefined]);
});
