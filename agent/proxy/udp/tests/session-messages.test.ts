import { expect, test } from "bun:test";
import {
  GREETING_BYTES,
  greeting,
  HELLO,
  MessageBuffer,
  SECRET_BYTES,
} from "#agent/proxy/udp/session/session-messages.ts";

test("a greeting is collected at every split point, and the next byte stays unread", () => {
  const message = greeting(
    HELLO,
    40_000,
    Uint8Array.from({ length: SECRET_BYTES }, (_, i) => i),
  );
  const bytes = Uint8Array.of(...message, 255);
  for (let split = 0; split < GREETING_BYTES; split++) {
    const buffer = new MessageBuffer(GREETING_BYTES);
    expect([buffer.read(bytes, 0, split), buffer.isComplete]).toEqual([split, false]);
    expect(buffer.read(bytes, split, bytes.length)).toBe(GREETING_BYTES);
    expect([buffer.isComplete, buffer.bytes]).toEqual([true, message]);
  }
});
