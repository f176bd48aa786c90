// Tests serialising the proxy's local replies.
import { expect, test } from "bun:test";
import { latin1, readNaively } from "#test/support/http/naive-http1.ts";
import { encodeReply } from "./local-reply.ts";

test("a local reply is a complete valid response", () => {
  const text = latin1(encodeReply({ status: 503, body: "no healthy upstream", isLast: true }));
  const read = readNaively(text, "response");
  expect(read?.line).toEqual(["HTTP/1.1", "503", "Service Unavailable"]);
  expect(read?.fields).toEqual([
    ["content-type", "text/plain"],
    ["content-length", "19"],
    ["connection", "close"],
  ]);
  expect(read?.rest).toBe("no healthy upstream");
});

test("a reply to HEAD has the length but no body, and a 204 has neither", () => {
  expect(latin1(encodeReply({ status: 404, body: "gone", isHead: true }))).toEndWith(
    "content-length: 4\r\n\r\n",
  );
  expect(latin1(encodeReply({ status: 204 }))).toBe("HTTP/1.1 204 No Content\r\n\r\n");
});

test("a content-type among the fields replaces the default", () => {
  const fields = [["content-type", "application/json"]] as const;
  const read = readNaively(latin1(encodeReply({ status: 200, body: "{}", fields })), "response");
  expect(read?.fields).toEqual([
    ["content-type", "application/json"],
    ["content-length", "2"],
  ]);
});

test("a field value cannot split the response", () => {
  const fields = [["location", "/a\r\nset-cookie: x=1\0"]] as const;
  const read = readNaively(latin1(encodeReply({ status: 301, fields })), "response");
  expect(read?.fields).toEqual([
    ["location", "/a  set-cookie: x=1"],
    ["content-length", "0"],
  ]);
});

test("a status without a reason phrase is valid, and a non-ASCII body is measured in bytes", () => {
  const read = readNaively(latin1(encodeReply({ status: 418, body: "ä" })), "response");
  expect(read?.line).toEqual(["HTTP/1.1", "418", ""]);
  expect(read?.fields).toContainEqual(["content-length", "2"]);
});
