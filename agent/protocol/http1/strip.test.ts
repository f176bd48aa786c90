import { expect, test } from "bun:test";
import { HEAD_LIMITS, RequestHead } from "./head.ts";
import { readRequestHead } from "./read-request.ts";
import { dropAllLookAlikes } from "./strip.ts";

function headOf(fields: string): RequestHead {
  const bytes = Buffer.from(`GET / HTTP/1.1\r\nHost: a\r\n${fields}\r\n`);
  const head = new RequestHead();
  expect(readRequestHead(head, bytes, 0, bytes.length, HEAD_LIMITS)).toBe(bytes.length);
  return head;
}

const otherNames = (count: number): string[] =>
  Array.from({ length: count }, (_, i) => `x-${1_000 + i}`);

test.each([0, 200])("a name is dropped with all its fields, among %d other names", (count) => {
  const head = headOf("X-User: 1\r\nx_user: 2\r\nx-kept: 3\r\nx-user: 4\r\n");
  const names = [...otherNames(count), "x-user"];
  head.dropAll(names);
  expect([...head.dropped.subarray(0, 5)]).toEqual([0, 1, 0, 0, 1]);
  dropAllLookAlikes(head, names);
  expect([...head.dropped.subarray(0, 5)]).toEqual([0, 1, 1, 0, 1]);
});

test("dropping many names does not compare each with each field", () => {
  const head = headOf("x-kept: 1\r\n".repeat(99));
  let reads = 0;
  head.fields = new Proxy(head.fields, {
    get(fields, key) {
      reads++;
      return Reflect.get(fields, key);
    },
  });
  head.dropAll(otherNames(200));
  dropAllLookAlikes(head, otherNames(200));
  expect(reads).toBeWithin(200, 1_000);
});
