import { expect, test } from "bun:test";
import fc from "fast-check";
import { MessageHeaders, receivedField } from "#agent/plugin/http/message-headers.ts";
import type { HeaderField } from "#agent/policy/routing.ts";
import { HEAD_LIMITS, RequestHead } from "#agent/protocol/http1/head.ts";
import { readRequestHead } from "#agent/protocol/http1/read-request.ts";
import { HeadPool } from "./stored-head.ts";

function encode(entries: readonly HeaderField[]): string {
  const texts = entries.flat();
  const numbers = Uint32Array.of(entries.length, ...texts.map(({ length }) => length));
  return `${Buffer.from(numbers.buffer).toString("latin1")}${texts.join("\0")}\0`;
}

test("a serialized head has the entries of its header map, after any changes", () => {
  const value = fc.constantFrom("", "/a", "\x80\xffZ".repeat(20), "v".repeat(7_000));
  const line = fc.tuple(fc.constantFrom("X-A", "x-a", "X_^B", "X-Own", "Keep-Alive"), value);
  const change = fc.tuple(
    fc.constantFrom("add", "set", "remove"),
    fc.constantFrom("x-a", "x_^b", "x-own", "x-new", ":path", "host"),
    value,
  );
  const pool = new HeadPool(100);
  fc.assert(
    fc.property(fc.array(line, { maxLength: 6 }), fc.array(change), (lines, changes) => {
      const fields = lines.map((parts) => `${parts.join(": ")}\r\n`).join("");
      const bytes = Buffer.from(`GET / HTTP/1.1\r\nHost: a\r\n${fields}\r\n`, "latin1");
      const head = new RequestHead(100);
      expect(readRequestHead(head, bytes, 0, bytes.length, HEAD_LIMITS)).toBe(bytes.length);
      const stored = pool.take().ofRequest(head, [receivedField("x-own", "1")]);
      for (const source of [stored.list(), stored]) {
        const headers = new MessageHeaders("request", source);
        for (const [method, name, text] of changes) headers[method](name, text);
        expect(Buffer.from(headers.serialize()).toString("latin1")).toBe(encode(headers.entries()));
        headers.release();
      }
    }),
  );
});

test("listing a head does not compare each field with each removed name", () => {
  const bytes = Buffer.from(`GET / HTTP/1.1\r\nHost: a\r\n${"x-kept: 1\r\n".repeat(99)}\r\n`);
  const head = new RequestHead(100);
  expect(readRequestHead(head, bytes, 0, bytes.length, HEAD_LIMITS)).toBe(bytes.length);
  const headers = new MessageHeaders("request", new HeadPool(100).take().ofRequest(head, []));
  for (let i = 0; i < 200; i++) headers.remove(`x-${i}`);
  let reads = 0;
  headers.removed = new Proxy(headers.removed, {
    get(names, key) {
      reads++;
      return Reflect.get(names, key);
    },
  });
  headers.serialize();
  headers.entries();
  expect(reads).toBeWithin(200, 2_000);
});
