// Tests the HTTP check request of ext_authz, and reading the provider's response.
import { expect, test } from "bun:test";
import { HEAD_LIMITS, RequestHead, ResponseHead } from "#agent/protocol/http1/head.ts";
import { readRequestHead } from "#agent/protocol/http1/read-request.ts";
import { fieldsOf } from "./check.ts";
import { type HttpForm, httpCheckOf, readHttpResult } from "./http-check.ts";
import { messageIn, readReply } from "./reply.ts";

const FORM: HttpForm = {
  pathPrefix: "/check",
  includedHeaders: ["x-*", "*-id"],
  added: [["x-asker", "mesh"]],
  toUpstreamOnAllow: ["x-user*", "content-length"],
  toClientOnAllow: ["set-cookie"],
  toClientOnDeny: [],
};
const bytesOf = (text: string) => Uint8Array.from(text, (character) => character.charCodeAt(0));
const reply = (text: string, isHead = false) =>
  readReply(new ResponseHead(), bytesOf(text), isHead);
const resultOf = (text: string, form = FORM) => {
  const read = reply(text);
  return read.ok ? readHttpResult(read.value, form) : read;
};

test("the check request has the method, host, path, credentials and configured headers", () => {
  const head = new RequestHead(HEAD_LIMITS.headersMax, ["x-forwarded-client-cert"]);
  const lines =
    "X-A: 1\r\nX-Envoy-Auth-Partial-Body: false\r\nX-Asker: me\r\nAccept: b\r\nTrace-Id: 7\r\nX-Forwarded-Client-Cert: z\r\nauthorization: q\r\nhost: shop\r\n";
  const bytes = bytesOf(`PUT /a?b HTTP/1.1\r\n${lines}content-length: 5\r\n\r\n`);
  readRequestHead(head, bytes, 0, bytes.length, HEAD_LIMITS);
  expect(
    httpCheckOf({ head, target: head.target, fields: fieldsOf(head) }, FORM, "authority").split(
      "\r\n",
    ),
  ).toEqual([
    "PUT /check/a?b HTTP/1.1",
    "host: shop",
    "x-a: 1",
    "trace-id: 7",
    "authorization: q",
    "x-asker: mesh",
    "content-length: 0",
    "",
  ]);
});

test("a 200 allows the request and applies the configured header changes", () => {
  const fields =
    "X-User: ann\r\nx-other: 1\r\nSet-Cookie: a=b\r\nx-envoy-auth-headers-to-remove: Cookie, host\r\ncontent-length: 2";
  expect(resultOf(`HTTP/1.1 200 OK\r\n${fields}\r\n\r\nok`)).toEqual({
    ok: true,
    value: {
      is: "allowed",
      request: { set: [["x-user", "ann"]], add: [], remove: ["cookie"] },
      append: [],
      response: { set: [], add: [["set-cookie", "a=b"]], remove: [] },
    },
  });
});

test("any other status below 500, including 204, is a denial that goes to the client", () => {
  const text =
    "HTTP/1.1 302 Found\r\nLocation: /login\r\nx-why: é\r\ntransfer-encoding: chunked\r\n\r\n2\r\ngo\r\n0\r\n\r\n";
  const denied = { is: "denied", status: 302, body: "go" } as const;
  const location = ["location", "/login"] as const;
  const latin = ["x-why", "\udce9"] as const;
  expect(resultOf(text)).toEqual({ ok: true, value: { ...denied, fields: [location, latin] } });
  const named = { ...FORM, toClientOnDeny: ["x-none"] };
  expect(resultOf(text, named)).toEqual({ ok: true, value: { ...denied, fields: [location] } });
  const zipped = "HTTP/1.1 403 no\r\ncontent-encoding: gzip\r\ncontent-length: 2\r\n\r\n\x1f\x8b";
  expect(resultOf(zipped)).toMatchObject({ value: { status: 403, fields: [], body: "" } });
  const cut = "HTTP/1.1 403 no\r\ncontent-length: 9\r\n\r\nsor";
  expect(resultOf(cut)).toMatchObject({ value: { is: "denied", status: 403, body: "" } });
  expect(resultOf("HTTP/1.1 204 No Content\r\n\r\n")).toMatchObject({
    value: { is: "denied", status: 204 },
  });
});

test("an incomplete, unreadable or 5xx response is an error", () => {
  const errors = [
    "",
    "HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nab",
    "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\nzz",
    "SSH-2.0-x\r\n\r\n",
    "HTTP/1.1 503 x\r\ncontent-length: 0\r\n\r\n",
  ].map((text) => {
    const read = resultOf(text);
    return read.ok ? "decided" : read.error;
  });
  expect(errors).toEqual([
    "gave no response",
    "sent an incomplete response",
    "sent an incomplete response",
    "sent a malformed response",
    "responded with 503",
  ]);
});

test("a gRPC response needs status 0 and exactly one complete, uncompressed message", () => {
  const grpc = (body: string, trailers: string, head = "") => {
    const chunk = `${body.length.toString(16)}\r\n${body}\r\n`;
    const read = reply(
      `HTTP/1.1 200 OK\r\n${head}transfer-encoding: chunked\r\n\r\n${chunk}0\r\n${trailers}\r\n`,
    );
    const message = read.ok ? messageIn(read.value) : read;
    return message.ok ? Buffer.from(message.value).toString() : message.error;
  };
  expect(grpc("\0\0\0\0\x02hi", "grpc-status: 0\r\n")).toBe("hi");
  expect(grpc("\0\0\0\0\x02hi", "grpc-status: 14\r\n")).toBe("responded with gRPC status 14");
  expect(grpc("\0\0\0\0\x02hi", "")).toBe("responded with gRPC status (missing)");
  expect(grpc("\x01\0\0\0\x02hi", "grpc-status: 0\r\n")).toBe(
    "did not send exactly one gRPC message",
  );
  expect(grpc("\0\0\0\0\x01hi", "grpc-status: 0\r\n")).toBe(
    "did not send exactly one gRPC message",
  );
  const trailersOnly = reply("HTTP/1.1 200 OK\r\ngrpc-status: 12\r\ncontent-length: 0\r\n\r\n");
  expect(trailersOnly.ok && messageIn(trailersOnly.value)).toEqual({
    ok: false,
    error: "responded with gRPC status 12",
  });
});
