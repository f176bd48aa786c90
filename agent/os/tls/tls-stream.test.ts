// Tests a TLS stream with an order of events that real sockets produce only at times.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { type CloseReason, IGNORE } from "../../base/net/net.ts";
import { Loop } from "../loop/loop.ts";
import { TlsStream } from "./tls-stream.ts";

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
