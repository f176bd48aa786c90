// Tests the gRPC CheckRequest and CheckResponse messages of ext_authz.
import { describe, expect, test } from "bun:test";
import fc from "fast-check";
import protobuf from "protobufjs";
import { type CheckedBody, fieldsOf } from "#agent/protocol/ext-authz/check.ts";
import { writeCheckRequest } from "#agent/protocol/ext-authz/check-request.ts";
import { readCheckResponse } from "#agent/protocol/ext-authz/check-response.ts";
import { HEAD_LIMITS, RequestHead } from "#agent/protocol/http1/head.ts";
import { normalizeTarget } from "#agent/protocol/http1/normalize.ts";
import { readRequestHead } from "#agent/protocol/http1/read-request.ts";

/**
 * The subset of Envoy's messages that the agent uses. An independent protobuf library reads and
 * writes them.
 */
const { root } = protobuf.parse(
  `syntax = "proto3";
  message SocketAddress { string address = 2; uint32 port_value = 3; }
  message Address { SocketAddress socket_address = 1; }
  message Peer { Address address = 1; string principal = 4; }
  message Http { string id = 1; string method = 2; map<string, string> headers = 3; string path = 4; string host = 5; string scheme = 6;
    int64 size = 9; string protocol = 10; string body = 11; bytes raw_body = 12; }
  message Timestamp { int64 seconds = 1; int32 nanos = 2; }
  message Request { Timestamp time = 1; Http http = 2; }
  message Metadata { }
  message Attributes { Peer source = 1; Peer destination = 2; Request request = 4; Metadata metadata_context = 11; Metadata route_metadata_context = 13; }
  message CheckRequest { Attributes attributes = 1; }
  message Status { int32 code = 1; string message = 2; }
  message BoolValue { bool value = 1; }
  message HeaderValue { string key = 1; string value = 2; bytes raw_value = 3; }
  message Option { HeaderValue header = 1; BoolValue append = 2; int32 append_action = 3; }
  message HttpStatus { int32 code = 1; }
  message Denied { HttpStatus status = 1; repeated Option headers = 2; string body = 3; }
  message Parameter { string key = 1; string value = 2; }
  message Ok { repeated Parameter query_parameters_to_set = 7; repeated Option headers = 2; repeated string headers_to_remove = 5; repeated Option response_headers_to_add = 6;
    repeated string query_parameters_to_remove = 8; }
  message CheckResponse { Status status = 1; Denied denied_response = 2; Ok ok_response = 3; fixed64 later = 90; }`,
  { keepCase: true },
);
const CheckRequest = root.lookupType("CheckRequest");
const CheckResponse = root.lookupType("CheckResponse");

function headOf(text: string): RequestHead {
  const head = new RequestHead(HEAD_LIMITS.headersMax, ["x-forwarded-client-cert"]);
  const bytes = Uint8Array.from(text, (character) => character.charCodeAt(0));
  expect(readRequestHead(head, bytes, 0, bytes.length, HEAD_LIMITS)).toBeGreaterThan(0);
  normalizeTarget(head);
  return head;
}

describe("a CheckRequest", () => {
  const check = (text: string, capacity = 65_536, body?: CheckedBody) => {
    const bytes = new Uint8Array(capacity);
    const peer = { address: "10.0.0.1", port: 41_000, identity: "spiffe://mesh/ns/a/sa/b" };
    const destination = { address: "fd00::1", port: 8080, identity: undefined };
    const head = headOf(text);
    const input = {
      head,
      target: head.target,
      fields: fieldsOf(head),
      source: peer,
      destination,
      wallMs: 1_766_500_000_250,
      body,
    };
    const at = writeCheckRequest(input, bytes, 0, capacity);
    return at < 0
      ? undefined
      : CheckRequest.toObject(CheckRequest.decode(bytes.subarray(at)), { longs: Number });
  };

  test("has the same attributes as Envoy's", () => {
    const lines = [
      "X-Id: 1",
      "x-id: 2",
      "X-Forwarded-Client-Cert: me",
      "connection: x-hop",
      "x-envoy-auth-partial-body: true",
    ];
    const text = `POST /a//b/../c?d=%2e HTTP/1.1\r\nHost: Shop:80\r\n${lines.join("\r\n")}\r\nx-hop: 1\r\nx-request-id: r1\r\ncontent-length: 7\r\n\r\n`;
    expect(check(text)).toEqual({
      attributes: {
        source: {
          address: { socket_address: { address: "10.0.0.1", port_value: 41_000 } },
          principal: "spiffe://mesh/ns/a/sa/b",
        },
        destination: { address: { socket_address: { address: "fd00::1", port_value: 8080 } } },
        request: {
          time: { seconds: 1_766_500_000, nanos: 250_000_000 },
          http: {
            id: "r1",
            method: "POST",
            path: "/a//c?d=%2e",
            host: "Shop:80",
            scheme: "http",
            size: 7,
            protocol: "HTTP/1.1",
            headers: {
              ":method": "POST",
              ":path": "/a//c?d=%2e",
              ":authority": "Shop:80",
              ":scheme": "http",
              "x-id": "1,2",
              "x-request-id": "r1",
              "content-length": "7",
            },
          },
        },
        metadata_context: {},
        route_metadata_context: {},
      },
    });
  });

  test("has size -1 for an unknown length, and replaces invalid UTF-8", () => {
    const chunked = "POST / HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n";
    expect(check(`${chunked}x-utf: \xc3\xa9\r\nx-latin: \xe9\r\n\r\n`)).toMatchObject({
      attributes: {
        request: { http: { size: -1, headers: { "x-utf": "é", "x-latin": "\ufffd" } } },
      },
    });
  });

  test("has only its own headers, after checks with thousands of other names", () => {
    for (let round = 0; round < 30; round++) {
      const fields = Array.from({ length: 90 }, (_, i) => [`x-${round}-${i}`, "7".repeat(2 * i)]);
      const lines = fields.map((field) => `${field.join(": ").toUpperCase()}\r\n`).join("");
      const { http } =
        check(`GET / HTTP/1.1\r\nhost: a\r\n${lines}\r\n`)?.["attributes"].request ?? {};
      expect<unknown>(Object.entries(http.headers).filter(([name]) => name[0] !== ":")).toEqual(
        fields,
      );
    }
  });

  test("has the agent's headers in place of all client headers of those names", () => {
    const head = headOf("GET / HTTP/1.1\r\nhost: a\r\nX-Own: 1\r\nX-Other: 2\r\nx-own: 3\r\n\r\n");
    expect(fieldsOf(head, [["x-own", "4"]])).toEqual([
      { name: "x-other", value: 2 },
      { name: "x-own", value: "4" },
    ]);
  });

  test("carries the body as text or as raw bytes", () => {
    const text = "POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 3\r\n\r\n";
    const content = Uint8Array.of(97, 0xe9);
    const seen = (isRaw: boolean, isPartial: boolean) =>
      check(text, undefined, { content, isRaw, isPartial })?.["attributes"].request.http;
    expect(seen(false, true)).toMatchObject({
      body: "a\ufffd",
      headers: { "x-envoy-auth-partial-body": "true" },
    });
    expect([...seen(true, false).raw_body]).toEqual([97, 0xe9]);
    expect(seen(true, false).headers["x-envoy-auth-partial-body"]).toBe("false");
  });

  test("is not written if it does not fit", () => {
    const text = `GET / HTTP/1.1\r\nhost: a\r\nx: ${"y".repeat(500)}\r\n\r\n`;
    expect(check(text, 400)).toBeUndefined();
    for (let capacity = 600; capacity < 800; capacity++) check(text, capacity); // A partly written message would fail to decode.
  });
});

describe("a CheckResponse", () => {
  const read = (message: object) =>
    readCheckResponse(CheckResponse.encode(CheckResponse.fromObject(message)).finish());
  const header = (key: string, value: string, more = {}) => ({ header: { key, value }, ...more });

  test("can allow with header changes", () => {
    expect(read({ status: {} })).toMatchObject({ ok: true, value: { is: "allowed" } });
    const headers = [
      header("X-User", "ann"),
      header("x-role", "a", { append: { value: true } }),
      header("x-old", "b", { append: {} }),
      { header: { key: "x-raw", raw_value: Buffer.from("r") } },
    ];
    const response_headers_to_add = [
      header("x-added", "1"),
      header("x-set", "2", { append_action: 2 }),
    ];
    const ok_response = { headers, headers_to_remove: ["Cookie", "Host"], response_headers_to_add };
    expect(read({ ok_response, later: 1 })).toEqual({
      ok: true,
      value: {
        is: "allowed",
        request: {
          set: [
            ["x-user", "ann"],
            ["x-old", "b"],
            ["x-raw", "r"],
          ],
          add: [],
          remove: ["cookie"],
        },
        append: [["x-role", "a"]],
        response: { set: [["x-set", "2"]], add: [["x-added", "1"]], remove: [] },
      },
    });
  });

  test("can allow with query changes", () => {
    const query_parameters_to_set = [{ key: "Lang", value: "en" }];
    const ok_response = { query_parameters_to_set, query_parameters_to_remove: ["key"] };
    expect(read({ ok_response })).toMatchObject({
      value: { is: "allowed", query: { set: [["Lang", "en"]], remove: ["key"] } },
    });
  });

  test("denies with 403, or with the given response", () => {
    const plain = { is: "denied", status: 403, fields: [], body: "" };
    expect(read({ status: { code: 7 } })).toEqual({ ok: true, value: plain } as never);
    expect(read({ status: { code: -1 } })).toEqual({ ok: true, value: plain } as never);
    const denied_response = {
      status: { code: 302 },
      headers: [header("Location", "/login"), header("content-length", "9")],
      body: "go",
    };
    expect(read({ status: { code: 16 }, denied_response })).toEqual({
      ok: true,
      value: { is: "denied", status: 302, fields: [["location", "/login"]], body: "go" },
    });
  });

  test("still denies if its status or headers are invalid", () => {
    const headers = [header("x", "a\r\nb: c"), header("y", "1")];
    const denied_response = { status: { code: 100 }, headers };
    expect(read({ status: { code: 7 }, denied_response })).toEqual({
      ok: true,
      value: { is: "denied", status: 403, fields: [["y", "1"]], body: "" },
    });
  });

  test("is an error if it is contradictory or requests unsupported changes", () => {
    const reasons = [
      {},
      { denied_response: {} },
      { ok_response: { headers: [header(":path", "/x")] } },
      { ok_response: { headers: [header("transfer-encoding", "chunked")] } },
      { ok_response: { headers: [header("x", "a\r\nb: c")] } },
      { ok_response: { response_headers_to_add: [header("x", "1", { append_action: 1 })] } },
      { ok_response: { query_parameters_to_remove: new Array(300).fill("a") } },
      { ok_response: { headers: Array.from({ length: 300 }, () => header("x", "1")) } },
    ].map((message) => {
      const result = read(message);
      return result.ok ? "passed" : result.error;
    });
    expect(reasons).toEqual([
      "is empty",
      "has a denied_response and status OK",
      "changes :path, which is not allowed",
      "changes transfer-encoding, which is not allowed",
      "has a control character in x",
      "adds x on a condition, which is not supported yet",
      "changes more than 256 query parameters",
      "has more than 256 headers",
    ]);
  });

  test("never allows when a denial is truncated, and never throws on garbage", () => {
    const message = { status: { code: 7, message: "no" }, denied_response: { body: "sorry" } };
    const whole = CheckResponse.encode(CheckResponse.fromObject(message)).finish();
    for (let end = 0; end < whole.length; end++)
      expect(readCheckResponse(whole.subarray(0, end))).not.toMatchObject({
        value: { is: "allowed" },
      });
    fc.assert(
      fc.property(fc.uint8Array({ maxLength: 60 }), (bytes) => {
        readCheckResponse(bytes);
      }),
      { numRuns: 2_000 },
    );
  });
});
