// Tests ext_authz with request bodies, and with clients and providers that misbehave.
import { expect, test } from "bun:test";
import { SeededRandom } from "#agent/base/clock.ts";
import { PENDING_CHECKS_MAX } from "#agent/proxy/filters/ext-authz/client.ts";
import { sampleSize } from "#test/support/base/full-tier.ts";
import type { TextEnd } from "#test/support/base/text-stream.ts";
import { bytesOfLatin1 } from "#test/support/http/naive-http1.ts";
import type { Hop } from "#test/support/http/one-hop.ts";
import {
  allows,
  COMMON,
  checkText,
  denies,
  GET,
  httpProvider,
  MATCH_ALL,
  post,
  providerWithBody,
  withExtAuthz,
} from "#test/support/mesh/ext-authz-fixture.ts";

test("an oversized denial still denies, even if the provider fails open", () => {
  const length = 300_000;
  const long = `HTTP/1.1 403 no\r\ncontent-length: ${length}\r\n\r\n${"x".repeat(length)}`;
  const { hop } = withExtAuthz(long, httpProvider("gate", { failsOpen: true }));
  hop.send(GET).pass(1_500);
  expect([hop.statuses, hop.seen]).toEqual([[403], ""]);
  hop.expectNothingLeft();
});

test("a head too large for the check request is rejected, even if the provider fails open", () => {
  const grpc = { ...COMMON, name: "opa", host: "gate.default.mesh", form: "grpc" } as const;
  const { hop } = withExtAuthz(undefined, { ...grpc, statusOnError: 403, failsOpen: true });
  hop.send(`GET / HTTP/1.1\r\nhost: a\r\nx: ${"\xff".repeat(50_000)}\r\n\r\n`);
  expect([hop.statuses, hop.seen]).toEqual([[431], ""]);
  hop.expectNothingLeft();
});

test("an allowed request with oversized header changes is denied, even if the provider fails open", () => {
  const extAuthz = ["a", "b"].map((name) => ({
    provider: httpProvider(name, { failsOpen: true }),
    policies: [{ policy: "default/asks", rules: [MATCH_ALL] }],
  }));
  const { hop } = withExtAuthz(allows(`x-a: ${"a".repeat(31_000)}\r\n`), undefined, { extAuthz });
  hop.send(GET);
  expect([hop.statuses, hop.seen]).toEqual([[403], ""]);
});

test("a provider without a usable response denies, or allows if it fails open", () => {
  const unusable = [undefined, "HTTP/1.1 500 x\r\ncontent-length: 0\r\n\r\n", "SSH-2.0-x\r\n\r\n"];
  for (const response of unusable) {
    for (const [more, status] of [
      [{}, 403],
      [{ statusOnError: 503 }, 503],
      [{ failsOpen: true }, 200],
    ] as const) {
      const { hop } = withExtAuthz(response, httpProvider("gate", more));
      hop.send(GET).pass(1_500);
      expect([response, hop.statuses]).toEqual([response, [status]]);
      expect(hop.seen === "").toBe(status !== 200);
      hop.expectNothingLeft();
    }
  }
  const { hop } = withExtAuthz(allows(), httpProvider("gate", { port: 9001 })); // No service has this port.
  hop.send(GET);
  expect(hop.statuses).toEqual([403]);
  expect(hop.mesh.server.warnings).toHaveLength(1);
});

test("a dead provider does not use up the capacity for waiting requests", () => {
  const { hop } = withExtAuthz(
    undefined,
    httpProvider("gate", { failsOpen: true, timeoutMs: 3_000 }),
  );
  const clients = Array.from({ length: PENDING_CHECKS_MAX + 1 }, () => hop.dial());
  for (const client of clients) client.send(bytesOfLatin1(GET));
  hop.pass(500);
  expect(clients.some(({ text }) => text !== "")).toBe(false); // The provider may only be slow, so many requests at once do not bypass it.
  hop.pass(1_000).send(GET);
  expect(hop.statuses).toEqual([200]);
  hop.pass(3_000).send(GET).pass(100);
  expect(hop.statuses).toEqual([200]); // The provider is checked again.
});

const PARTIAL = /x-envoy-auth-partial-body: (\w+)\r\ncontent-length: (\d+)\r\n[\s\S]*\r\n\r\n(.*)$/;

test("a provider that wants the body gets it in any framing, and so does the app", () => {
  const chunks = "3\r\nabc\r\n5;a=b\r\ndefgh\r\n0\r\n\r\n";
  for (const [fields, body] of [
    ["content-length: 8", "abcdefgh"],
    ["transfer-encoding: chunked", chunks],
  ] as const) {
    for (const pieces of [[body], [...body]]) {
      const { hop, checks } = withExtAuthz(allows("x-role: guest\r\n"), providerWithBody());
      hop.send(post(fields, pieces.length === 1 ? body : ""));
      if (pieces.length > 1) {
        expect(checks).toHaveLength(0);
        for (const piece of pieces) hop.send(piece);
      }
      expect(checks[0]?.text.match(PARTIAL)?.slice(1)).toEqual(["false", "8", "abcdefgh"]);
      expect(hop.statuses).toEqual([200]);
      expect(hop.seen).toContain("x-role: guest");
      expect(hop.seen).toEndWith(body);
      hop.send(GET); // A request without a body.
      expect(
        checkText(checks)
          .match(/content-length: \d/g)
          ?.at(-1),
      ).toBe("content-length: 0");
      hop.expectNothingLeft();
      expect(hop.mesh.server.plane.context.pausedBytes).toBe(0);
    }
  }
});

test("a body beyond the limit is rejected, or checked partially if that is allowed", () => {
  const chunked = post("transfer-encoding: chunked", "9\r\nabcdefghi\r\n");
  for (const text of [post("content-length: 9", "abcdefghi"), chunked]) {
    const refused = withExtAuthz(allows(), providerWithBody());
    refused.hop.send(text);
    expect([refused.hop.statuses, refused.checks.length]).toEqual([[413], 0]);
    const { hop, checks } = withExtAuthz(allows(), providerWithBody(true));
    hop.send(text);
    expect(checks[0]?.text.match(PARTIAL)?.slice(1)).toEqual(["true", "8", "abcdefgh"]);
    if (text === chunked) hop.send("0\r\n\r\n");
    expect(hop.statuses).toEqual([200]);
    expect(hop.seen).toContain("abcdefghi");
    hop.expectNothingLeft();
  }
});

test("the body of a pipelined request is read after its client was paused", () => {
  const { hop, checks } = withExtAuthz(allows(), providerWithBody());
  hop.send(GET + post("content-length: 2", "a")).send("b");
  expect([hop.statuses, checkText(checks).match(/GET|POST/g)]).toEqual([
    [200, 200],
    ["GET", "POST"],
  ]);
  hop.expectNothingLeft();
});

test("Expect: 100-continue is answered before the check, and a body that never arrives times out", () => {
  const { hop, checks } = withExtAuthz(allows(), providerWithBody());
  hop.send(post("content-length: 2\r\nexpect: 100-continue"));
  expect(hop.client.text).toBe("HTTP/1.1 100 Continue\r\n\r\n");
  hop.send("ab");
  expect([hop.client.text.match(/200 OK/g), checks.length]).toEqual([["200 OK"], 1]);
  const slow = withExtAuthz(allows(), providerWithBody());
  slow.hop.send(post("content-length: 2", "a")).pass(31_000);
  expect([slow.hop.statuses, slow.checks.length]).toEqual([[408], 0]);
  expect(slow.hop.mesh.server.plane.context.pausedBytes).toBe(0);
});

test("the app's 100 Continue does not follow the agent's own", () => {
  const response = "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 204 No Content\r\n\r\n";
  const { hop } = withExtAuthz(allows(), providerWithBody(), {}, {}, response);
  hop.send(post("content-length: 2\r\nexpect: 100-continue")).send("ab");
  expect(hop.client.text).toBe(response);
});

test("no response follows a partly written interim response", () => {
  const { hop } = withExtAuthz(allows(), providerWithBody());
  let writes = 0;
  hop.mesh.fabric.faultAt = (_stream, step) =>
    step === "write" && writes++ === 0 ? { is: "takes", bytes: 10 } : undefined;
  hop.send(post("content-length: 2\r\nexpect: 100-continue")).send("ab");
  expect(hop.client.text).toBe("HTTP/1.1 1");
  hop.expectNothingLeft();
});

test("buffered bodies of one caller leave capacity for another", () => {
  const mebibyte = 1_048_576;
  const body = { bytesMax: mebibyte, allowsPartial: false, isRaw: false };
  const { hop, checks } = withExtAuthz(allows(), httpProvider("gate", { body }));
  const almost = new Uint8Array(mebibyte - 1);
  const greedy = Array.from({ length: 34 }, () => hop.dial());
  for (const client of greedy) {
    client.send(bytesOfLatin1(post(`content-length: ${mebibyte}`)));
    client.send(almost);
  }
  hop.pass(10);
  // Of 64 MiB, one caller gets as much as stays free after its namespace's reserve: 30 MiB.
  expect(greedy.filter(({ text }) => text.startsWith("HTTP/1.1 503"))).toHaveLength(4);
  const modest = hop.dial("10.0.0.8");
  hop.send(post(`content-length: ${mebibyte}`), modest);
  modest.send(almost);
  hop.send("x", modest);
  expect([modest.text.slice(0, 12), checks.length]).toEqual(["HTTP/1.1 200", 1]);
});

/**
 * A provider that sometimes misbehaves. Otherwise it allows requests for /yes and denies the rest.
 */
function misbehave(check: TextEnd, hop: Hop, random: SeededRandom): void {
  const request = check.take();
  const faults = [
    () => check.stream?.reset(),
    () => check.end(),
    () => {},
    () => check.send("HTTP/1.1 200 OK\r\n"),
    () => check.send("HTTP/1.1 500 x\r\ncontent-length: 0\r\n\r\n"),
    () => check.send("x\r\n\r\n"),
  ];
  const response = request.includes("/yes") ? allows("x-role: guest\r\n") : denies;
  const well = () => hop.mesh.clock.after(random.unit() * 1_200, () => check.send(response));
  if (request.includes("POST")) (faults[Math.floor(random.unit() * 20)] ?? well)();
}

test("with misbehaving clients and providers only allowed requests pass, and nothing leaks", () => {
  const bodies = [
    "content-length: 12\r\n\r\nabcdefghijkl",
    "content-length: 0\r\n\r\n",
    "transfer-encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n",
  ];
  for (let seed = 1; seed <= sampleSize(10); seed++) {
    const random = new SeededRandom(seed);
    const { hop } = withExtAuthz((check) => misbehave(check, hop, random), providerWithBody(true));
    const { clock, server } = hop.mesh;
    for (let i = 0; i < 60; i++) {
      const client = hop.dial();
      const path = random.unit() < 0.5 ? "yes" : "no";
      const request = `POST /${path} HTTP/1.1\r\nhost: shop\r\n${bodies[i % 3]}`;
      const text = request.repeat(1 + (i % 2));
      const cut = Math.floor(random.unit() * text.length);
      client.send(text.slice(0, cut));
      clock.after(random.unit() * 500, () => client.send(text.slice(cut)));
      const leave = () => (random.unit() < 0.5 ? client.stream?.reset() : client.end());
      if (random.unit() < 0.4) clock.after(random.unit() * 600, leave);
      hop.pass(20);
    }
    hop.pass(60_000);
    expect(hop.seen).toContain("/yes");
    expect(hop.seen).not.toContain("/no");
    const { pausedBytes: heldBytes, pausedRequests: heldRequests } = server.plane.context;
    expect([heldBytes, heldRequests]).toEqual([0, 0]);
    hop.expectNothingLeft();
  }
});
