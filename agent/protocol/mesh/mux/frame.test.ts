// Tests the frame format of multiplexed mesh connections.
import { expect, test } from "bun:test";
import fc from "fast-check";
import { readWord, writeWord } from "#agent/base/bytes.ts";
import {
  FRAME,
  type Frame,
  PAYLOAD_BYTES_MAX,
  readFrameHeader,
  WORD_BYTES,
  writeFrameHeader,
} from "./frame.ts";
import { FrameReader } from "./frame-reader.ts";

const stream = fc.integer({ min: 1, max: 0xffff_ffff });
const bare = fc.record({
  length: fc.constant(0),
  kind: fc.constantFrom(FRAME.pause, FRAME.end, FRAME.reset),
  stream,
});
const about = fc.record({
  length: fc.constant(0),
  kind: fc.constantFrom(FRAME.sessionPing, FRAME.retired),
  stream: fc.constant(0),
});
const credit = fc.record({
  length: fc.constant(WORD_BYTES),
  kind: fc.constant(FRAME.credit),
  stream,
});
const data = fc.record({
  length: fc.integer({ min: 1, max: PAYLOAD_BYTES_MAX }),
  kind: fc.constant(FRAME.data),
  stream,
});
const anyFrame: fc.Arbitrary<Frame> = fc.oneof(bare, about, credit, data);

test("frame headers and 32-bit words round-trip", () => {
  fc.assert(
    fc.property(anyFrame, fc.integer({ min: 0, max: 0xffff_ffff }), (frame, word) => {
      const bytes = new Uint8Array(20);
      writeFrameHeader(bytes, 3, frame);
      writeWord(bytes, 12, word);
      const got: Frame = { length: -1, kind: FRAME.data, stream: -1 };
      expect(readFrameHeader(bytes, 3, got, "dialler")).toBe(true);
      expect([got, readWord(bytes, 12)]).toEqual([frame, word]);
    }),
  );
});

test("unknown kinds, and lengths, stream ids or senders that are invalid for a kind, are rejected", () => {
  const bad: Frame[] = [
    { length: 0, kind: FRAME.data, stream: 1 },
    { length: PAYLOAD_BYTES_MAX + 1, kind: FRAME.data, stream: 1 },
    { length: 1, kind: FRAME.data, stream: 0 },
    { length: 1, kind: FRAME.end, stream: 1 },
    { length: 4, kind: FRAME.open, stream: 0 },
    { length: 0, kind: FRAME.credit, stream: 1 },
    { length: 0, kind: FRAME.retired, stream: 1 },
    { length: 0, kind: FRAME.mark, stream: 1 },
    { length: 0, kind: FRAME.pong, stream: 1 },
    { length: 0, kind: 0 as Frame["kind"], stream: 1 },
    { length: 0, kind: 99 as Frame["kind"], stream: 0 },
  ];
  for (const frame of bad) {
    const bytes = new Uint8Array(8);
    writeFrameHeader(bytes, 0, frame);
    const got: Frame = { length: 0, kind: FRAME.data, stream: 0 };
    expect([frame, readFrameHeader(bytes, 0, got, "dialler")]).toEqual([frame, false]);
  }
});

test("frames are read the same at any split of the bytes", () => {
  fc.assert(
    fc.property(
      fc.array(anyFrame, { minLength: 1, maxLength: 8 }),
      fc.array(fc.integer({ min: 1, max: 50 }), { minLength: 1, maxLength: 30 }),
      (frames, cuts) => {
        const parts = frames.flatMap((frame) => {
          const bytes = new Uint8Array(8 + frame.length).fill(frame.stream & 255);
          writeFrameHeader(bytes, 0, frame);
          return [...bytes];
        });
        const events: string[] = [];
        let payload = 0;
        const reader = new FrameReader("dialler", {
          onDataFrame: (id, length) => events.push(`data ${id} ${length}`),
          onPayload: (_bytes, start, end) => {
            payload += end - start;
          },
          onFrame: ({ kind, stream: id, length }, from, at) =>
            events.push(`${kind} ${id} ${length && readWord(from, at)}`),
        });
        const bytes = Uint8Array.from(parts);
        for (let at = 0, i = 0; at < bytes.length; i++) {
          const until = Math.min(
            bytes.length,
            at + (cuts[i % cuts.length] ?? 1) * (i % 5 === 0 ? 400 : 1),
          );
          expect(reader.read(bytes, at, until)).toBe(true);
          at = until;
        }
        const expected = frames.map((frame) => {
          if (frame.kind === FRAME.data) return `data ${frame.stream} ${frame.length}`;
          const given = frame.kind === FRAME.credit ? (frame.stream & 255) * 0x0101_0101 : 0;
          return `${frame.kind} ${frame.stream} ${given}`;
        });
        expect(events).toEqual(expected);
        const sizes = frames.filter(({ kind }) => kind === FRAME.data).map(({ length }) => length);
        expect(payload).toBe(sizes.reduce((all, one) => all + one, 0));
      },
    ),
    { numRuns: 60 },
  );
});
