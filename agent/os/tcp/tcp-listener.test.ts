// Tests a listener whose accept() keeps failing, on a real socket.
import { afterEach, beforeEach, expect, spyOn, test } from "bun:test";
import { Loop } from "#agent/os/loop/loop.ts";
import { SHUT_RDWR } from "#agent/os/sys/libc.ts";
import { listenOn, type TcpListener } from "./tcp-listener.ts";

let loop: Loop;
let listener: TcpListener;
const sleep = (ms: number) => new Promise<void>((resolve) => loop.wheel.after(ms, resolve));

beforeEach(() => {
  loop = new Loop();
  void loop.start();
  listener = listenOn(loop, "127.0.0.1", 0, { onAccept: (stream) => stream.close() });
  loop.libc.shutdown(listener.fd, SHUT_RDWR); // as another process with a copy can
});
afterEach(() => loop.stop());

test("a listener pauses between failed accepts", async () => {
  const onReady = spyOn(listener, "onReady");
  do await sleep(250);
  while (onReady.mock.calls.length < 2);
  listener.handOver();
  expect(onReady.mock.calls.length).toBeLessThan(10);
});

test.each(["close", "handOver", "retire"] as const)(
  "after %s(), a paused listener does not watch its descriptor's number again",
  async (end) => {
    const watch = spyOn(loop, "watch");
    listener.onReady();
    listener[end]();
    await sleep(250);
    expect(watch.mock.calls.length).toBe(0);
  },
);
