// Tests how ext_authz providers see a request: as its app would get it, with the changes of earlier
// providers.
import { expect, test } from "bun:test";
import protobuf from "protobufjs";
import type { AuthorizationRule } from "#agent/policy/authorization-rules.ts";
import type { ExtAuthzProvider } from "#agent/policy/ext-authz-provider.ts";
import { editQuery } from "#agent/proxy/filters/query.ts";
import { ALPN_HTTP } from "#agent/proxy/upstream/mesh-alpn.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { bytesOfLatin1 } from "#test/support/http/naive-http1.ts";
import {
  allows,
  COMMON,
  checkText,
  GET,
  httpProvider,
  MATCH_ALL,
  withExtAuthz,
} from "#test/support/mesh/ext-authz-fixture.ts";
import { SERVER_ID, SERVER_NAME } from "#test/support/mesh/mesh-fixture.ts";

const GRPC: ExtAuthzProvider = {
  ...COMMON,
  name: "opa",
  host: "gate.default.mesh",
  statusOnError: 403,
  form: "grpc",
};
const TO_REMOVE = "x-envoy-auth-headers-to-remove";
const roleIs = (value: string): AuthorizationRule => ({
  ...MATCH_ALL,
  when: [{ key: { is: "header", name: "x-role" }, values: [value] }],
});

/** Sets up providers by name, each with the rule that triggers it and its response. */
function withProviders(by: Record<string, readonly [AuthorizationRule, string]>) {
  const extAuthz = Object.entries(by).map(([name, [rule]]) => ({
    provider: httpProvider(name, {
      host: "gate.default.mesh",
      includedHeaders: ["x-role", "x-forwarded-for", "authorization", "x-why"],
      added: [["x-asked-as", name]],
      toClientOnAllow: ["x-told"],
    } as never),
    policies: [{ policy: `default/${name}`, rules: [rule] }],
  }));
  const respond = (check: TextEnd): void => {
    const name = check.text.match(/(?<=x-asked-as: )\w+/g)?.at(-1) ?? "";
    check.send(bytesOfLatin1(by[name]?.[1] ?? ""));
  };
  return withExtAuthz(respond, undefined, { extAuthz });
}

test("the second provider and its rules see the request as the first one changed it", () => {
  const { hop, checks } = withProviders({
    a: [
      roleIs("admin"),
      allows(`x-role: guest\r\nx-why: \xc3\xa9\r\n${TO_REMOVE}: authorization\r\n`),
    ],
    b: [roleIs("guest"), allows("x-role: owner\r\n")],
    c: [roleIs("admin"), "HTTP/1.1 500 never asked\r\n\r\n"],
  });
  hop.send(GET);
  expect(hop.statuses).toEqual([200]);
  const [, first = "", second = "", ...more] = checkText(checks).split("GET /check");
  expect(first).toContain("\r\nx-role: admin\r\nauthorization: me\r\n");
  expect(second).toMatch(/x-role: guest\r\nx-why: \xc3\xa9\r\n[\s\S]*x-asked-as: b/);
  expect(second).not.toMatch(/admin|authorization/);
  expect(more).toEqual([]);
  expect(hop.seen).toContain("\r\nx-role: owner\r\n");
  expect(hop.seen).not.toMatch(/admin|guest|authorization/);
  hop.expectNothingLeft();
});

test("a rule that matches only a later provider's change triggers no check", () => {
  const { hop, checks } = withProviders({
    a: [roleIs("guest"), "HTTP/1.1 500 never asked\r\n\r\n"],
    b: [roleIs("admin"), allows("x-role: guest\r\n")],
  });
  hop.send(GET);
  expect([hop.statuses, checkText(checks).match(/(?<=x-asked-as: )./g)]).toEqual([[200], ["b"]]);
});

test("headers that the agent adds can be replaced and removed like the client's", () => {
  for (const [fields, seen] of [
    ["", ["x-forwarded-for: 10.0.0.7"]],
    [`${TO_REMOVE}: x-forwarded-for\r\n`, null],
    ["x-forwarded-for: 192.0.2.1\r\n", ["x-forwarded-for: 192.0.2.1"]],
    // Envoy applies removals last, and keeps the last of several values.
    [`x-role: a\r\n${TO_REMOVE}: x-role, x-forwarded-for\r\n`, null],
    ["x-forwarded-for: a\r\nx-forwarded-for: b\r\n", ["x-forwarded-for: b"]],
  ] as const) {
    const { hop, checks } = withProviders({ a: [MATCH_ALL, allows(fields)] });
    hop.send(GET);
    expect(checkText(checks)).toContain("\r\nx-forwarded-for: 10.0.0.7\r\n");
    expect([fields, hop.seen.match(/x-forwarded-for: .*/g)]).toEqual([fields, seen as never]);
    if (fields.startsWith("x-role")) expect(hop.seen).not.toContain("x-role");
  }
});

test("a client cannot smuggle a replaced or removed header under another spelling", () => {
  const response = allows(`x-role: guest\r\n${TO_REMOVE}: x-secret\r\n`);
  const { hop, checks } = withProviders({ a: [MATCH_ALL, response], b: [MATCH_ALL, allows()] });
  const forged = "X_Role: admin\r\nx.role: admin\r\nx_secret: 1\r\nx_other: 2\r\n";
  hop.send(`GET / HTTP/1.1\r\nhost: shop\r\n${forged}\r\n`);
  expect([hop.statuses, checks.length > 0]).toEqual([[200], true]);
  expect(hop.seen.match(/^.*(role|secret|other).*$/gm)).toEqual(["x_other: 2", "x-role: guest"]);
});

test("query changes reach the app and the next provider", () => {
  for (const [target, set, remove, becomes] of [
    ["/a?x=1&key=2", [["lang", "en"]], ["key"], "/a?x=1&lang=en"],
    ["/a?%6bey=2&key&key=3", [], ["key"], "/a"],
    ["/a?a=1&b=2&a=3", [["a", "4"]], [], "/a?b=2&a=4"],
    ["/a", [["a", "1 2&b=%20é"]], [], "/a?a=1%202%26b%3D%20%C3%A9"],
    [
      "/a?b",
      [
        ["a", "1"],
        ["a", "2"],
      ],
      ["b"],
      "/a?a=2",
    ],
    ["/a?a=1", [["a", "2"]], ["a"], "/a"],
    ["/a?b=%zz&&c", [], ["a"], "/a?b=%zz&&c"],
    ["/a?é=1&b=\udce9", [], ["é"], "/a?b=%E9"],
  ] as const)
    expect([target, editQuery(target, { set, remove })]).toEqual([target, becomes]);

  // CheckResponse{ok_response: {query_parameters_to_set: {a: "1"}, query_parameters_to_remove: "b"}}
  const message = "\x1a\x0b\x3a\x06\x0a\x01a\x12\x011\x42\x01b";
  const body = `\0\0\0\0${String.fromCharCode(message.length)}${message}`;
  const head = `HTTP/1.1 200 OK\r\ncontent-type: application/grpc\r\ntransfer-encoding: chunked\r\n\r\n`;
  const response = `${head}${body.length.toString(16)}\r\n${body}\r\n0\r\ngrpc-status: 0\r\n\r\n`;
  const by = (name: string) => ({
    provider: { ...GRPC, name },
    policies: [{ policy: "default/asks", rules: [MATCH_ALL] }],
  });
  const { hop, checks } = withExtAuthz(response, undefined, { extAuthz: [by("a"), by("b")] });
  hop.send(GET);
  expect(hop.statuses).toEqual([200]);
  expect(checkText(checks).match(/\/a\?\w+(=1)?/g)).toEqual(["/a?b", "/a?b", "/a?a=1", "/a?a=1"]);
  expect(hop.seen).toStartWith("GET /a?a=1 HTTP/1.1\r\nhost: shop\r\n");
  hop.expectNothingLeft();
});

test("a gRPC provider sees the caller in x-forwarded-client-cert, as the app does", () => {
  const { root } = protobuf.parse(
    `syntax = "proto3"; message Http { map<string, string> headers = 3; } message Request { Http http = 2; }
    message Attributes { Request request = 4; } message Check { Attributes attributes = 1; }`,
  );
  const { hop, checks } = withExtAuthz(undefined, GRPC);
  const identity = "spiffe://mesh/ns/shop/sa/cart";
  const peer = { identity, serverName: SERVER_NAME, alpn: ALPN_HTTP, as: SERVER_ID };
  const client = new TextEnd();
  client.attach(hop.mesh.server.arrive(client, { address: "10.0.0.9", mesh: peer }));
  hop.send(GET.replace("\r\n\r\n", "\r\nx-forwarded-client-cert: forged\r\n\r\n"), client);
  const [, message = ""] = checks[0]?.text.split("\r\n\r\n") ?? [];
  expect(root.lookupType("Check").decode(bytesOfLatin1(message).slice(5)).toJSON()).toMatchObject({
    attributes: {
      request: {
        http: { headers: { "x-forwarded-client-cert": `By=${SERVER_ID};URI=${identity}` } },
      },
    },
  });
});
