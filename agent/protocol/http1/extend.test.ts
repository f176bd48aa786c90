import { expect, test } from "bun:test";
import fc from "fast-check";
import { bytesOf, readLatin1 } from "#agent/base/bytes.ts";
import { editInto } from "./edit.ts";
import { appendFields, replaceQuery } from "./extend.ts";
import { HEAD_LIMITS, RequestHead } from "./head.ts";
import { readRequestHead } from "./read-request.ts";

/** Parses a head that lies between other bytes. Returns all of them. */
function read(head: RequestHead, text: string): Uint8Array {
  const bytes = bytesOf(`before${text}body`);
  expect(readRequestHead(head, bytes, 6, bytes.length, HEAD_LIMITS)).toBe(6 + text.length);
  return bytes;
}

function forwarded(head: RequestHead): string {
  const out = new Uint8Array(100_000);
  return readLatin1(out, 0, editInto(head, out, 0, 0, out, 0, out.length));
}

const word = fc.stringMatching(/^[a-c]{1,3}$/);
const query = fc.oneof(
  fc.constant(""),
  word.map((text) => `?${text}`),
);
const step = fc.oneof(
  fc.record({ name: word, value: fc.constantFrom("", "a: b", "v".repeat(3_000)) }),
  fc.record({ query }),
  fc.record({ drop: word }),
);

test("an extended head reads and forwards like one that was received so", () => {
  const head = new RequestHead(); // reused, like a thread's
  fc.assert(
    fc.property(query, fc.array(step, { maxLength: 10 }), (first, steps) => {
      const text = `PUT /p${first} HTTP/1.1\r\na: 1\r\nhost: h\r\n\r\n`;
      const received = read(head, text);
      let [target, lines] = [`/p${first}`, ["a: 1", "host: h"]];
      for (const one of steps)
        if ("name" in one) {
          expect(appendFields(head, bytesOf(`${one.name}: ${one.value}\r\n`))).toBe(true);
          expect(head.values(one.name).at(-1)).toBe(one.value);
          lines.push(`${one.name}: ${one.value}`);
        } else if ("query" in one) {
          expect(replaceQuery(head, bytesOf(one.query))).toBe(true);
          target = `/p${one.query}`;
        } else {
          head.drop(one.drop);
          lines = lines.filter((line) => !line.startsWith(`${one.drop}:`));
        }
      expect(forwarded(head)).toBe(`PUT ${target} HTTP/1.1\r\n${lines.join("\r\n")}\r\n\r\n`);
      const { method, path, authority } = head;
      expect([method, path, authority, head.target]).toEqual(["PUT", "/p", "h", target]);
      expect(head.query).toBe(target.slice("/p?".length));
      expect(readLatin1(received, 0, received.length)).toBe(`before${text}body`);
    }),
  );
});

test("a head cannot grow beyond 68 KiB without its dropped fields, or beyond its record", () => {
  const head = new RequestHead(4);
  const line = (name: string) => bytesOf(`${name}: ${"v".repeat(40_000)}\r\n`);
  read(head, "GET / HTTP/1.1\r\nhost: h\r\n\r\n");
  expect(appendFields(head, line("a"))).toBe(true);
  head.drop("a");
  expect([appendFields(head, line("b")), appendFields(head, line("c"))]).toEqual([true, false]);
  read(head, "GET / HTTP/1.1\r\nhost: h\r\n\r\n");
  expect(appendFields(head, bytesOf("a: 1\r\n".repeat(3)))).toBe(true);
  expect(appendFields(head, bytesOf("a: 1\r\n"))).toBe(false);
});
