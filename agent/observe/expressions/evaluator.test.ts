// Tests the meaning, the rejection and the cost of expressions. test/e2e/observability/envoy.test.ts
// compares their results with Envoy's.
import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { TRUST_DOMAIN_DEFAULT } from "#agent/api/options/server-options.ts";
import { recordedCall } from "#agent/contracts/logs/logged-call.ts";
import { UNKNOWN_PARTY } from "#agent/observe/metrics/request-metrics.ts";
import { Evaluator } from "./evaluator.ts";

const from = (account: string) => ({
  downstream_peer_identity: `spiffe://${TRUST_DOMAIN_DEFAULT}/ns/shop/sa/${account}`,
});
const HTTP = { ...from("other"), path: "/", response_code: 200, duration: 1 };
const RECORDS = {
  web: { ...HTTP, ...from("web") },
  slow: { ...HTTP, duration: 501 },
  health: { ...HTTP, path: "/healthz?full" },
  failed: { ...HTTP, response_code: 500 },
  tcp: { duration: 1 },
};

const ENDS = { source: UNKNOWN_PARTY, destination: UNKNOWN_PARTY, service: { host: "a" } };
const TRAFFIC = { ...ENDS, reporter: "destination", security: "mutual_tls" } as const;

function matchesOf(expression: string): string {
  const filter = new Evaluator().filter(expression);
  if (!filter.ok) return filter.error;
  return Object.entries(RECORDS)
    .filter(([name, record]) => filter.value(recordedCall(TRAFFIC, name === "failed", record)))
    .map(([name]) => name)
    .join(" ");
}

/** Returns a function that evaluates the tag for a request with these headers. */
function tag(expression: string) {
  const evaluator = new Evaluator();
  const compiled = evaluator.compile(expression, "tag");
  if (!compiled.ok) throw new Error(compiled.error);
  return (headers: Readonly<Record<string, string>> = {}) => {
    evaluator.beginCall();
    const call = recordedCall(TRAFFIC, false, { ...HTTP, downstream_local_address: "[::1]:80" });
    return compiled.value({ ...call, header: (_, name) => headers[name] });
  };
}

test("each filter in docs/tasks/logs.md matches the calls that it promises, in a default mesh", () => {
  const page = readFileSync(`${import.meta.dir}/../../../docs/tasks/logs.md`, "utf8");
  const table = /^\| to log \|.*?\n\n/ms.exec(page)?.[0] ?? "";
  const rows = [...table.matchAll(/^\| (.+?) \| `(.+)` \|$/gm)];
  expect(
    rows.map(([, purpose, filter = ""]) => [purpose, matchesOf(filter.replaceAll("\\|", "|"))]),
  ).toEqual([
    ["all failures, also of TCP and gRPC", "failed"],
    ["server errors, and calls without a status", "failed tcp"],
    ["slow calls", "slow"],
    ["one caller", "web"],
    ["all but health checks", "web slow failed tcp"],
  ]);
});

test("a tag yields the value of its expression, or none for an error", () => {
  for (const [expression, value] of [
    ["string(destination.port)", "80"],
    ["response.code / 100 * 100", 200n],
    ["request.headers.a + '-' + source.namespace", "x-shop"],
    ["has(request.headers.b) ? request.headers.b : 'none'", "none"],
    ["{'x': 'known'}[request.headers['a']]", "known"],
    ["request.headers['b']", undefined],
    ["int(request.headers['a'])", undefined],
    ["uint('7')", 7n],
    ["1 / (response.code - 200)", undefined],
  ] as const)
    expect([expression, tag(expression)({ a: "x" })]).toEqual([expression, value]);
});

test("a repeated result is reused only if all attributes that it read are unchanged", () => {
  const evaluate = tag("request.headers.a == '1' ? request.headers.b : request.headers.c");
  const calls = ["1xy", "1xz", "1wz", "2wz", "2wy", "1wy", "1"];
  const results = calls.map((text) =>
    evaluate(Object.fromEntries([...text].map((value, i) => ["abc"[i], value]))),
  );
  expect(results).toEqual(["x", "x", "w", "z", "y", "w", undefined]);
  const long = "x".repeat(300);
  expect([
    evaluate({ a: "1", b: long }),
    evaluate({ a: "1" }),
    evaluate({ a: "1", b: long }),
  ]).toEqual([long, undefined, long]);
});

test("an invalid expression is rejected with its position", () => {
  for (const [expression, reason] of [
    ["response.code >= '500'", "`>=` does not take (int, string)"],
    ["response.code in ['500']", "character 18: expected int, not string"],
    ["request.duration > 500", "such as duration('500ms')"],
    ["true && response.cod > 1", "character 9: response.cod is not supported"],
    ["request.path.split('a')", "split() is not supported; known are startsWith"],
    ["request.headers['Authorization'] == 'a'", "holds credentials"],
    ["'cookie' in request.headers", "holds credentials"],
    ["request.headers[request.method] == 'a'", "request.headers is not supported"],
    ["response.code = 1", "character 15"],
    ["response.code", "expected bool"],
    ["[1, 2].all(a, [1, 2].all(b, a == b))", "macros that loop are not supported"],
    ["request.path.matches(request.host)", "write the regex as text in quotes"],
    ["request.path.matches('a)(b')", "must be an RE2 regex"],
    ["request.path.matches('(a{50}){50}')", "more than 1024 instructions"],
    ["timestamp(1) == timestamp(2)", "timestamp() is not supported"],
    ["google.protobuf.BoolValue{value: true}", "only attributes have fields"],
    [`${"1+".repeat(300)}1 > 0`, "at most 256 operators"],
    ["(".repeat(1_000), "character 65: write at most 64 opening brackets"],
  ] as const)
    expect([expression, matchesOf(expression)]).toEqual([
      expression,
      expect.stringContaining(reason),
    ]);
});

test("long values exhaust a call's budget, after which a tag has no value", () => {
  const [a, b] = ["request.headers.a", "request.headers.b"];
  for (const expression of [
    `${a}.matches('(a|aa)*(a?){20}b')`,
    `${a}.contains(${b})`,
    `size(${a}) > 0`,
    `${Array(12).fill(a).join(" + ")} == ''`,
    `'' in [${Array(50).fill(a)}]`,
  ]) {
    const evaluate = tag(expression);
    const results = [4, 30_000, 30_000, 4].map((length) =>
      evaluate({ a: "a".repeat(length), b: "a".repeat(length / 2) }),
    );
    expect([expression, ...results.map((one) => typeof one)]).toEqual([
      expression,
      "boolean",
      "undefined",
      "undefined",
      "boolean",
    ]);
  }
});

test("the expressions of a call share one budget, and a filter beyond it matches", () => {
  const evaluator = new Evaluator();
  const call = recordedCall(TRAFFIC, false, HTTP);
  let filters = 0;
  const matches = (): boolean => {
    const filter = evaluator.filter(`${"1+".repeat(250)}1 == ${filters++}`);
    return filter.ok && filter.value(call);
  };
  expect([matches(), matches()]).toEqual([false, true]);
  evaluator.beginCall();
  expect(matches()).toBe(false);
});
