// Tests the dashboard's view of denied requests, and the policy edits that it suggests.

import { beforeAll, expect, test } from "bun:test";
import { parse } from "yaml";
import type { DecisionRecord } from "#agent/api/messages/decision.ts";
import { authorizeRequest } from "#agent/policy/authz/authorize.ts";
import { headerReader } from "#agent/policy/request-view.ts";
import { documentOf } from "#test/support/server/pushed-mesh.ts";
import { identityOf, RecordedMesh, refusalOf } from "#test/support/server/recorded-mesh.ts";
import { isOnEdge, refusalPage, refusalRows } from "./denial-view.ts";
import { DenialCollector, REFUSALS_PER_KIND_MAX } from "./denials.ts";
import { compiledOn } from "./find-decision.ts";

let mesh: RecordedMesh;
beforeAll(async () => {
  mesh = await RecordedMesh.start();
});

const from = (...refs: string[]) => [
  { source: { principals: refs.map((ref) => identityOf(ref).replace("spiffe://", "")) } },
];
const policy = (name: string, action: string, rules: readonly object[]) =>
  documentOf("security.istio.io/v1/AuthorizationPolicy", `bank/${name}`, { action, rules });
const pay = () => compiledOn("vm2", "bank/pay", mesh.latest, mesh.mesh.settings);
const pageOf = (record: DecisionRecord) => refusalPage({ host: "vm2", record }, pay(), 0);

/** The requests of a small fixed set that the data path's authorization allows. */
function admitted(): string[] {
  const { authorization = { deny: [], allow: [] } } = pay()?.workload ?? {};
  const calls = ["shop/cart", "shop/web", "bank/cart", "plaintext"].flatMap((who) =>
    ["GET /a", "POST /a", "GET /b", "POST /b", "POST /b/c"].flatMap((line) =>
      [8_080, 8_081].map((port) => `${who} ${line} ${port}`),
    ),
  );
  return calls.filter((call) => {
    const [who = "", method = "", path = "", port] = call.split(" ");
    const identity = who === "plaintext" ? undefined : identityOf(who);
    const request = { method, path, authority: "pay", scheme: "http", ...headerReader([]) };
    const to = { address: "10.0.0.2", port: Number(port) };
    return authorizeRequest(authorization, { identity, address: "10.0.0.1" }, to, request).allowed;
  });
}

const TO_A = [{ operation: { paths: ["/a"] } }];
const WITH_HEADER = [{ key: "request.headers[x-team]", values: ["a"] }];

test.each([
  ["no rule", []],
  ["a rule for another caller", [{ from: from("shop/web") }]],
  [
    "a rule for several callers and another path",
    [{ from: from("shop/web", "shop/cart"), to: TO_A }],
  ],
  ["a rule for all callers with a condition", [{ when: WITH_HEADER }]],
])("next to %s, the suggested rule allows that request and no other", async (_, rules) => {
  await mesh.put(policy("callers", "ALLOW", rules));
  const before = admitted();
  const { edits, now } = pageOf(refusalOf("POST", "/b"));
  expect(now?.isAdmitted).toBe(false);
  expect(edits).toMatchObject([{ name: "bank/callers", edit: "add", path: "spec.rules" }]);
  await mesh.put(policy("callers", "ALLOW", [...rules, ...parse(edits[0]?.yaml ?? "")]));
  expect(admitted().filter((call) => !before.includes(call))).toEqual(["shop/cart POST /b 8080"]);
  expect(admitted()).toEqual(expect.arrayContaining(before));
  expect(pageOf(refusalOf("POST", "/b"))).toMatchObject({ now: { isAdmitted: true }, edits: [] });
});

test("a client cannot turn the suggested rule into a pattern or a second rule", async () => {
  await mesh.put(policy("callers", "ALLOW", []));
  for (const path of ["/*", "/{**}"]) expect(pageOf(refusalOf("GET", path)).edits).toEqual([]);
  const path = `/x"]],#'&a:`;
  const [edit] = pageOf(refusalOf("GET", path)).edits;
  expect(parse(edit?.yaml ?? "")).toMatchObject([{ to: [{ operation: { paths: [path] } }] }]);
});

test("a DENY rule gets an exception for that client alone", async () => {
  await mesh.put(policy("callers", "ALLOW", [{}]), policy("never", "DENY", [{ to: TO_A }]));
  const before = admitted();
  const { edits } = pageOf(refusalOf("GET", "/a"));
  const edit = { name: "bank/never", path: "spec.rules[0].from", widens: expect.any(String) };
  const yaml = edits[0]?.yaml ?? "";
  expect(edits).toMatchObject([edit]);
  await mesh.put(policy("never", "DENY", [{ to: TO_A, from: parse(yaml) }]));
  const added = admitted().filter((call) => !before.includes(call));
  expect(added).toContain("shop/cart GET /a 8080");
  expect(added.filter((call) => !call.startsWith("shop/cart "))).toEqual([]);
});

test("an invalid JWT gets advice and no suggested edit", () => {
  const page = pageOf(refusalOf("GET", "/b", { cause: "authentication", by: "Jwt is expired" }));
  expect(page).toMatchObject({ reason: expect.stringContaining("expired"), edits: [] });
});

test("a scanner hides no other denial, forged denials are dropped, and paths need the tap role", async () => {
  const scans = Array.from({ length: 90 }, (_, i) =>
    refusalOf("GET", `/scan/${i}`, { from: { address: `192.0.2.${i}` }, lastAtMs: 9e15 }),
  );
  const block = refusalOf("GET", "/block", { from: { address: "0.0.0.0/0" } });
  const real = refusalOf("GET", "/real", { times: 2 });
  mesh.reply = (host) => (host === "vm1" ? [real] : [block, ...scans, real, real]);
  const { hub, clock } = mesh;
  const hubView = { latest: hub.latest, sessionOf: hub.sessionOf, connectedHosts: ["vm1", "vm2"] };
  const gathered = new DenialCollector(hubView, clock);
  const [{ refusals, isCut }] = await Promise.all([gathered.read(), gathered.read()]);
  expect([isCut, mesh.queried]).toEqual([true, ["vm1", "vm2"]]);
  const rows = refusalRows(refusals, ["tap:bank"]);
  expect(rows).toHaveLength(REFUSALS_PER_KIND_MAX + 1);
  expect(rows[0]).toMatchObject({ lastAtMs: clock.wallMs(), call: { path: "/scan/0" } });
  expect(rows.at(-1)).toMatchObject({ times: 4, call: { host: "vm2", path: "/real" } });
  const closed = refusalRows(refusals, ["write:bank", "tap:shop"]);
  expect(closed.map(({ role }) => role)).toEqual(["tap:bank", "tap:bank"]);
  expect(JSON.stringify(closed)).not.toMatch(/scan|real|192\.0|-00001/);
});

test("an edge has the denials of its own client and server, and plaintext ones only without mTLS", () => {
  const has = (from: string, to: string, changes: Partial<DecisionRecord>, isMtls = true) =>
    isOnEdge(
      { from, to, isMtls },
      mesh.latest,
    )({ host: "vm2", record: refusalOf("GET", "/", changes) });
  const plaintext = { from: { address: "10.0.0.1" } };
  const toWorkload = { to: { workload: "bank/pay", address: "10.0.0.2", port: 8_080 } };
  expect({
    own: has("shop/cart", "pay.bank.mesh", {}),
    byIdentity: has(identityOf("shop/cart"), "pay.bank.mesh", {}),
    withoutService: has("shop/cart", "bank/pay", toWorkload),
    anonymous: has("plaintext", "pay.bank.mesh", plaintext),
    fromItsHost: has("shop/cart", "pay.bank.mesh", plaintext, false),
  }).toEqual({
    own: true,
    byIdentity: true,
    withoutService: true,
    anonymous: true,
    fromItsHost: true,
  });
  expect([
    has("bank/pay", "pay.bank.mesh", {}),
    has("shop/cart", "cart.shop.mesh", {}),
    has("plaintext", "pay.bank.mesh", {}),
    has("shop/cart", "pay.bank.mesh", plaintext),
  ]).not.toContain(true);
});
