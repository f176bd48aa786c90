// Tests the record of distinct calls: its templates, its limits, and the merge of several threads.

import { expect, test } from "bun:test";
import fc from "fast-check";
import { CALL_GROUPS_MAX, RECORDED_REQUESTS_MAX } from "#agent/api/telemetry/recorded-calls.ts";
import { pathTemplate } from "#agent/policy/match/path-template.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { from, headOf } from "#test/support/replay/records.ts";
import { CallRecorder, THREAD_RETENTION_MS } from "./call-recorder.ts";
import { mergeRecords } from "./merge-records.ts";
import { requestHash } from "./request-attributes.ts";

function thread(clock = new VirtualClock()) {
  const recorder = new CallRecorder(clock);
  const send = (account: string, target: string, fields?: string) =>
    recorder.addRequest(recorder.group(from(account)), headOf(target, fields));
  return { clock, recorder, send };
}
const word = (n: number): string => `${n}`.replace(/\d/g, (digit) => "abcdefghij".charAt(+digit));

test("the record holds no query, header value, id or token", () => {
  const { recorder, send } = thread();
  const ids = [
    "7",
    "ann@example.org",
    "3f2b8c1e-9d4a-4f6b-8a2c-5e7d9b1c3a4f",
    "eyJhbGciOiJIUzI1NiJ9.e30.ZRrH",
    "QwErTyUiOpAsDfGh",
    "ann%40example.org",
    "qwertzuiopasdfghjklyx",
  ];
  for (const id of ids)
    send("shop", `/v2/grpc.health.v1.Health/${id}/BSD?key=secret`, "cookie: secret\r\n");
  expect(recorder.take().groups).toMatchObject([
    { calls: [{ request: { path: "/v2/grpc.health.v1.Health/{id}/BSD" }, count: ids.length }] },
  ]);
  expect(JSON.stringify(recorder.take())).not.toContain("secret");
});

test("a path whose segments an app may read differently is not recorded", () => {
  const { recorder, send } = thread();
  const paths = ["/a;jsessionid=b", "/a%2Fb", "/%61dmin", "/a/./b"];
  for (const path of paths) send("shop", path);
  expect(recorder.take().groups).toMatchObject([
    { calls: [{ request: { path: undefined }, count: paths.length }] },
  ]);
});

test("two paths share an entry only if they have the same template", () => {
  const path = fc.array(fc.constantFrom("/", "/", "a", "B", "1", "@", "x".repeat(19)), {
    maxLength: 6,
  });
  const templates = new Map<number, string>();
  for (const parts of fc.sample(path, { seed: 47, numRuns: 3_000 })) {
    const text = `/${parts.join("")}`;
    const hash = requestHash(1, headOf(text));
    expect(templates.get(hash) ?? pathTemplate(text)).toBe(pathTemplate(text));
    templates.set(hash, pathTemplate(text));
  }
  expect(new Set(templates.values()).size).toBe(templates.size);
});

test("a client that floods every thread leaves the others' entries, and the reply fits a message", () => {
  const records = ["a", "b", "c"].map((name) => {
    const { recorder, send } = thread();
    send("shop", "/before");
    for (let i = 0; i < RECORDED_REQUESTS_MAX; i++) {
      send("evil", `/${name}/${word(i)}${"/long-segment".repeat(20)}`);
      recorder.addConnection(from("evil", { protocol: "tcp", serverName: `${name}${i}` }));
    }
    send("late", "/after");
    return recorder.take();
  });
  const merged = mergeRecords(records);
  const calls = merged.groups.flatMap((one) => one.calls);
  for (const path of ["/before", "/after"])
    expect(calls.find(({ request }) => request?.path === path)?.count).toBe(3);
  expect(calls.reduce((sum, { count }) => sum + count, merged.dropped)).toBe(
    6 + 6 * RECORDED_REQUESTS_MAX,
  );
  expect(calls.length).toBeLessThan(5_120);
  expect(JSON.stringify(merged).length).toBeLessThan(2_000_000);
});

test("the rate follows recent calls, and only an open connection outlasts the retention", () => {
  const { clock, recorder, send } = thread();
  for (const gapMs of [1_000, 100])
    for (let i = 0; i < 300; i++) {
      send("shop", "/");
      clock.pass(gapMs);
    }
  expect(recorder.take().groups[0]?.calls[0]?.perSecond).toBeCloseTo(10);
  clock.pass(THREAD_RETENTION_MS);
  recorder.addConnection(from("shop", { protocol: "tcp" }), false);
  expect(recorder.take().groups).toMatchObject([{ connection: { protocol: "tcp" } }]);
});

test("a partner with many namespaces leaves room for the mesh's namespace of the same name", () => {
  const { recorder } = thread();
  recorder.trustDomain = "mesh.test";
  for (let i = 0; i < CALL_GROUPS_MAX; i++)
    recorder.group(from("", { caller: `spiffe://acme/ns/${i % 2 ? "default" : i}/sa/a${i}` }));
  const own = Array.from({ length: 20 }, (_, i) => recorder.group(from(`web${i}`)));
  expect(own).not.toContain(undefined);
});
