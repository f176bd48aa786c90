// Tests CUSTOM policies: the check that an ext_authz provider receives, and the effect of its
// response.
import { expect, test } from "bun:test";
import protobuf from "protobufjs";
import type { Authorization } from "#agent/policy/authorization-rules.ts";
import type { ExtAuthzProvider } from "#agent/policy/ext-authz-provider.ts";
import type { TextEnd } from "#test/support/base/text-stream.ts";
import { bytesOfLatin1 } from "#test/support/http/naive-http1.ts";
import {
  allows,
  COMMON,
  checkText,
  denies,
  GET,
  httpProvider,
  MATCH_ALL,
  post,
  withExtAuthz,
} from "#test/support/mesh/ext-authz-fixture.ts";
import { serverWorkload } from "#test/support/mesh/mesh-fixture.ts";

test("a request waits for its provider, and passes with the provider's header changes", () => {
  const { hop, checks } = withExtAuthz(
    allows(
      "x-role: guest\r\nset-cookie: a=b\r\nother: 1\r\nx-envoy-auth-headers-to-remove: authorization\r\n",
    ),
  );
  hop.send(GET);
  expect(checks.map(({ text }) => text)).toEqual([
    expect.stringMatching(/^GET \/check\/a\?b HTTP\/1.1\r\nhost: shop\r\nauthorization: me\r\n/),
  ]);
  expect(hop.seen).toMatch(/^GET \/a\?b HTTP\/1.1\r\nhost: shop\r\n[\s\S]*x-role: guest\r\n/);
  expect(hop.seen).not.toMatch(/admin|authorization|other/);
  expect(hop.client.text).toMatch(/^HTTP\/1.1 200 OK\r\n[\s\S]*set-cookie: a=b\r\n[\s\S]*ok$/);
  hop.expectNothingLeft();
});

test("a traced workload's check carries the request's trace headers, unless they are oversized", () => {
  const parent = "traceparent: 00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01\r\n";
  const request = GET.replace("x-role", `${parent}tracestate: a=${"b".repeat(600)}\r\nx-role`);
  const grpc = {
    ...COMMON,
    name: "gate",
    host: "gate.default.mesh",
    statusOnError: 403,
    form: "grpc",
  };
  for (const provider of [httpProvider(), grpc as ExtAuthzProvider])
    for (const more of [{}, { telemetry: { tracing: {} } }]) {
      const { hop, checks } = withExtAuthz(denies, provider, {}, more);
      hop.send(request);
      const [head = ""] = checkText(checks).split(/(?<=\r\n)\r\n/);
      expect(head).toContain("HTTP/1.1");
      expect(head.match(/^trace.*\r\n/gm)).toEqual("telemetry" in more ? [parent] : null);
    }
});

test("a denied request gets the provider's response, and does not reach the app", () => {
  const { hop } = withExtAuthz(denies);
  hop.send(GET);
  expect(hop.client.text).toMatch(/^HTTP\/1.1 302 Found\r\n[\s\S]*location: \/login\r\n/);
  expect(hop.client.text).toMatch(/x-ironmesh-decision: \S+\r\n[\s\S]*\r\n\r\ngo$/);
  expect(hop.seen).toBe("");
  const record = {
    response_code: 302,
    response_flags: "UAEX",
    response_code_details: "ext_authz_denied",
  };
  expect(hop.mesh.server.records().filter(({ authority }) => authority === "shop")).toContainEqual(
    expect.objectContaining(record),
  );
  hop.expectNothingLeft();
});

test("a gRPC client is denied with a gRPC status", () => {
  const fields = "www-authenticate: Bearer\r\ncontent-type: text/plain\r\ngrpc-status: 3";
  const { hop } = withExtAuthz(`HTTP/1.1 401 no\r\n${fields}\r\ncontent-length: 6\r\n\r\nlog in`);
  hop.send(post("content-type: application/grpc\r\ncontent-length: 5", "\0\0\0\0\0"));
  expect(hop.client.text).toMatch(/^HTTP\/1.1 200 OK\r\n[\s\S]*www-authenticate: Bearer\r\n/);
  expect(hop.client.text.match(/(content-type|grpc-\w+): .*/g)).toEqual([
    "content-type: application/grpc",
    "grpc-status: 16",
    "grpc-message: log in",
  ]);
});

test("each request of a connection is checked, and keeps its body", () => {
  const { hop, checks } = withExtAuthz(allows());
  hop.send(`${GET}POST /b HTTP/1.1\r\nhost: shop\r\ncontent-length: 4\r\n\r\nabcd`);
  expect(checkText(checks).match(/\S+(?= HTTP\/1.1)/g)).toEqual(["/check/a?b", "/check/b"]);
  expect(hop.seen).toMatch(/^GET \/a\?b[\s\S]*POST \/b [\s\S]*\r\n\r\nabcd$/);
  expect(hop.statuses).toEqual([200, 200]);
  hop.expectNothingLeft();
});

test("a client that disconnects during the check leaves nothing behind", () => {
  const { hop, checks } = withExtAuthz(undefined);
  hop.send(GET);
  hop.client.stream?.reset();
  hop.pass(10);
  expect(checks[0]?.closed ?? checks[0]?.hasEnded).toBeTruthy();
  expect(hop.mesh.server.plane.context.pausedRequests).toBe(0);
  hop.expectNothingLeft();
});

test("later policies see the headers as the provider changed them", () => {
  const key = { is: "header", name: "x-role" } as const;
  const admins = {
    policy: "default/admins",
    rules: [{ ...MATCH_ALL, when: [{ key, values: ["admin"] }] }],
  };
  const rules = { allow: [admins] };
  const forged = withExtAuthz(allows("x-role: guest\r\n"), httpProvider(), rules).hop.send(GET);
  expect([forged.statuses, forged.seen]).toEqual([[403], ""]);
  expect(
    withExtAuthz(allows("x-role: admin\r\n"), httpProvider(), rules).hop.send(GET).statuses,
  ).toEqual([200]);
});

test("a provider cannot override a DENY policy", () => {
  const never = { policy: "default/never", rules: [MATCH_ALL] };
  const { hop, checks } = withExtAuthz(allows(), httpProvider(), { deny: [never] });
  hop.send(GET);
  expect([hop.statuses, checks.length]).toEqual([[403], 1]);
});

test("two providers are checked in order, and both must allow", () => {
  const policy = { policy: "default/asks", rules: [MATCH_ALL] };
  const both = ["a", "b"].map((name) => ({
    provider: httpProvider(name, {
      host: "gate.default.mesh",
      added: [["x-asked-as", name]],
    } as never),
    policies: [policy],
  }));
  const { hop, checks } = withExtAuthz(allows("x-by: one\r\n"), undefined, { extAuthz: both });
  hop.send(GET);
  expect(checkText(checks).match(/(?<=x-asked-as: )./g)).toEqual(["a", "b"]);
  expect(hop.seen.match(/x-by/g)).toHaveLength(1);
  expect(hop.statuses).toEqual([200]);
  hop.expectNothingLeft();
});

test("a request that then queues at a concurrency limit is not checked again, and keeps its changes", () => {
  const concurrencyLimit = {
    name: "default/one",
    maxRequests: 1,
    queueRequests: 9,
    queueMs: 5_000,
    weights: [],
    slot: 500,
    callerSlots: [505, 510, 515, 520],
  };
  const { hop, checks } = withExtAuthz(
    allows("x-role: guest\r\n"),
    httpProvider(),
    {},
    { concurrencyLimit },
  );
  const clients = [hop.client, hop.dial(), hop.dial()];
  for (const client of clients) client.send(bytesOfLatin1(GET));
  hop.pass();
  expect(clients.map(({ text }) => text.slice(9, 12))).toEqual(["200", "200", "200"]);
  expect(checkText(checks).match(/GET/g)).toHaveLength(3);
  expect(hop.seen.match(/x-role: guest/g)).toHaveLength(3);
  expect(hop.seen).not.toContain("admin");
});

const providersNamed = (...names: string[]) => {
  const policy = { policy: "default/asks", rules: [MATCH_ALL] };
  const by = (name: string) =>
    httpProvider(name, { host: "gate.default.mesh", added: [["x-asked-as", name]] } as never);
  return names.map((name) => ({ provider: by(name), policies: [policy] }));
};
const checkedProviders = (checks: readonly TextEnd[]) =>
  checkText(checks).match(/(?<=x-asked-as: )./g);

test("policy changes apply to a waiting request, so every current provider is checked", () => {
  const { hop, checks } = withExtAuthz(undefined, undefined, { extAuthz: providersNamed("b") });
  hop.send(GET);
  const swap = (...names: string[]) => {
    const authorization = { deny: [], allow: [], extAuthz: providersNamed(...names) };
    const { services, clusters, endpoints } = hop.mesh.server.plane.view?.snapshot ?? {};
    const workloads = [serverWorkload({ authorization })];
    hop.mesh.swapServer({ version: 3, services, clusters, endpoints, workloads } as never);
  };
  swap("a", "b");
  for (const checked of ["b", "a"]) {
    expect(checkedProviders(checks)?.at(-1)).toBe(checked);
    checks.at(-1)?.send(bytesOfLatin1(allows()));
    hop.pass();
  }
  expect([hop.statuses, checkedProviders(checks)]).toEqual([[200], ["b", "a"]]);
  hop.send(GET);
  swap(); // The operator removes a provider that does not respond.
  checks.at(-1)?.send(bytesOfLatin1(denies));
  hop.pass();
  expect(hop.statuses).toEqual([200, 200]);
});

test("a request keeps a provider's changes if all CUSTOM policies are removed while it waits", () => {
  const providers = providersNamed("a", "b");
  const { hop, checks } = withExtAuthz(undefined, undefined, { extAuthz: providers });
  hop.send(GET);
  checks[0]?.send(bytesOfLatin1(allows("x-role: guest\r\nset-cookie: a=b\r\n")));
  hop.pass();
  expect(checkedProviders(checks)).toEqual(["a", "b"]);
  hop.mesh.swapServer({ version: 3 });
  hop.pass();
  expect(hop.statuses).toEqual([200]);
  expect(hop.seen.match(/x-role: \w+/g)).toEqual(["x-role: guest"]);
  expect(hop.client.text).toContain("\r\nset-cookie: a=b\r\n");
});

test("a request stops waiting for a removed provider, and checks a changed one again", () => {
  const { hop, checks } = withExtAuthz(undefined, undefined, { extAuthz: providersNamed("a") });
  const swap = (more: Partial<ExtAuthzProvider>, ...names: string[]) => {
    const extAuthz = providersNamed(...names).map((one) => ({
      ...one,
      provider: { ...one.provider, ...more } as ExtAuthzProvider,
    }));
    const workloads = [serverWorkload({ authorization: { deny: [], allow: [], extAuthz } })];
    hop.mesh.swapServer({ ...hop.mesh.server.plane.view?.snapshot, workloads } as never);
    hop.pass(1);
  };
  hop.send(post("content-length: 2", "ab"));
  swap({}, "a"); // An unrelated change.
  expect([checks.length, hop.statuses]).toEqual([1, []]);
  swap({ timeoutMs: 900 }, "a");
  expect(checks).toHaveLength(2);
  checks[0]?.send(bytesOfLatin1(denies)); // This check was abandoned, so its response is ignored.
  checks[1]?.send(bytesOfLatin1(allows()));
  hop.pass(1);
  expect(hop.statuses).toEqual([200]);
  hop.send(GET);
  swap({});
  expect([checkedProviders(checks)?.length, hop.statuses]).toEqual([3, [200, 200]]);
  expect(hop.seen).toContain("ab");
  hop.expectNothingLeft();
});

test("a tunnel is authorized by the headers that its provider wrote, also after a policy change", () => {
  const only = (value: string): Partial<Authorization> => {
    const when = [{ key: { is: "header", name: "x-role" } as const, values: [value] }];
    return { allow: [{ policy: "default/p", rules: [{ ...MATCH_ALL, when }] }] };
  };
  const switching =
    "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: chat\r\n\r\n";
  const { hop } = withExtAuthz(
    allows("x-role: guest\r\n"),
    httpProvider(),
    only("guest"),
    {},
    switching,
  );
  hop.send(GET.replace("\r\n\r\n", "\r\nconnection: upgrade\r\nupgrade: chat\r\n\r\n"));
  expect([hop.statuses, hop.isOver]).toEqual([[101], false]);
  const authorization = { deny: [], allow: [], ...only("admin") };
  hop.mesh.swapServer({ version: 3, workloads: [serverWorkload({ authorization })] });
  hop.pass();
  expect(hop.isOver).toBe(true);
});

test("requests to the provider itself are not checked", () => {
  const { hop, checks } = withExtAuthz(
    allows(),
    httpProvider("server", { host: "server.default.mesh", port: 80 }),
  );
  hop.send(GET);
  expect([hop.statuses, checks.length]).toEqual([[200], 0]);
});

test("two providers do not check each other in a loop", () => {
  const own = { host: "server.default.mesh", port: 80 };
  for (const [name, count] of [
    ["a", 0],
    ["c", 1],
  ] as const) {
    const policy = { policy: "default/asks", rules: [MATCH_ALL] };
    const extAuthz = [
      ...providersNamed("b"),
      { provider: httpProvider(name, own), policies: [policy] },
    ];
    extAuthz.sort((one, other) => (one.provider.name < other.provider.name ? -1 : 1));
    const { hop, checks } = withExtAuthz(allows(), undefined, { extAuthz });
    hop.send(GET);
    expect([name, hop.statuses, checks.length]).toEqual([name, [200], count]);
  }
});

test("a gRPC provider receives the request's attributes, and its message decides", () => {
  const { root } = protobuf.parse(
    `syntax = "proto3"; message Http { string method = 2; map<string, string> headers = 3; string path = 4; }
    message Request { Http http = 2; } message Attributes { Request request = 4; } message Check { Attributes attributes = 1; }`,
  );
  // CheckResponse{status: {code: 7}, denied_response: {status: {code: 401}}} and CheckResponse{status: {}}
  for (const [message, status] of [
    ["\x0a\x02\x08\x07\x12\x05\x0a\x03\x08\x91\x03", 401],
    ["\x0a\x00", 200],
  ] as const) {
    const body = `\0\0\0\0${String.fromCharCode(message.length)}${message}`;
    const head =
      "HTTP/1.1 200 OK\r\ncontent-type: application/grpc\r\ntransfer-encoding: chunked\r\n\r\n";
    const { hop, checks } = withExtAuthz(
      `${head}${body.length.toString(16)}\r\n${body}\r\n0\r\ngrpc-status: 0\r\n\r\n`,
      { ...COMMON, name: "opa", host: "gate.default.mesh", statusOnError: 403, form: "grpc" },
    );
    hop.send(GET);
    expect(hop.statuses).toEqual([status]);
    const [checked = "", checkBody = ""] = checks[0]?.text.split("\r\n\r\n") ?? [];
    expect(checked).toMatch(
      /^POST \/envoy.service.auth.v3.Authorization\/Check HTTP\/1.1\r\n[\s\S]*te: trailers/,
    );
    expect(
      root.lookupType("Check").decode(bytesOfLatin1(checkBody).slice(5)).toJSON(),
    ).toMatchObject({
      attributes: {
        request: { http: { method: "GET", path: "/a?b", headers: { "x-role": "admin" } } },
      },
    });
    hop.expectNothingLeft();
  }
});
