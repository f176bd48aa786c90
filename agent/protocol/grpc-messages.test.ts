// Tests counting gRPC messages in a byte stream.
import { expect, test } from "bun:test";
import fc from "fast-check";
import { MessageCounter } from "./grpc-messages.ts";

const message = (length: number, flags = 0): number[] => [
  flags,
  ...[24, 16, 8, 0].map((shift) => (length >>> shift) & 255),
  ...new Array<number>(length).fill(0),
];

function countOf(bytes: readonly number[], cuts: readonly number[] = []): number {
  const counter = new MessageCounter();
  const all = Uint8Array.from(bytes);
  let count = 0;
  let from = 0;
  for (const to of [...cuts, all.length]) {
    counter.onContent(all, from, to);
    count += counter.takeNew();
    from = to;
  }
  return count;
}

test("messages are counted at any split of the content, including empty and compressed ones", () => {
  const bytes = [...message(3), ...message(0, 1), ...message(300), ...message(0)];
  for (let first = 0; first <= bytes.length; first++)
    for (const second of [first, Math.min(first + 4, bytes.length)])
      expect(countOf(bytes, [first, second])).toBe(4);
});

test("random messages in random pieces are counted correctly", () => {
  const lengths = fc.array(fc.nat(700), { maxLength: 12 });
  fc.assert(
    fc.property(lengths, fc.array(fc.nat(9_000), { maxLength: 12 }), (all, offsets) => {
      const bytes = all.flatMap((length) => message(length));
      const cuts = offsets
        .map((offset) => Math.min(offset, bytes.length))
        .toSorted((a, b) => a - b);
      return countOf(bytes, cuts) === all.length;
    }),
  );
});

test("a message counts only once it is complete, even at the maximum length", () => {
  const whole = message(2);
  for (let end = 0; end < whole.length; end++) expect(countOf(whole.slice(0, end))).toBe(0);
  const counter = new MessageCounter();
  counter.onContent(Uint8Array.of(0, 255, 255, 255, 255), 0, 5);
  const piece = new Uint8Array(1 << 20);
  for (let i = 0; i < 4_095; i++) counter.onContent(piece, 0, piece.length);
  counter.onContent(piece, 0, piece.length - 2);
  expect(counter.takeNew()).toBe(0);
  counter.onContent(piece, 0, 1);
  expect(counter.takeNew()).toBe(1);
});

test("begin() discards the state of the previous call", () => {
  const counter = new MessageCounter();
  const cut = Uint8Array.from([...message(1), ...message(5).slice(0, 7)]);
  counter.onContent(cut, 0, cut.length);
  counter.begin();
  counter.onContent(Uint8Array.from(message(1)), 0, 6);
  expect(counter.takeNew()).toBe(1);
});
