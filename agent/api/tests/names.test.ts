// Tests mesh server names (SNI), host labels and SPIFFE IDs.
import { expect, test } from "bun:test";
import { hostIdentity, parseSpiffeId, spiffeIdOf } from "#agent/api/schema/spiffe.ts";
import { hostLabel, parseServerName, writeServerName } from "#agent/api/session/mesh-wire.ts";

test("a server name round-trips port, service, workload and namespace", () => {
  const target = { port: 9080, service: "reviews", workload: "reviews-v1", namespace: "default" };
  expect(writeServerName(target)).toBe("9080.reviews.reviews-v1.default.ironmesh");
  expect(parseServerName(writeServerName(target))).toEqual(target);
  const withHost = { ...target, host: hostLabel("DB-1.example.com") };
  expect(writeServerName(withHost)).toMatch(
    /^9080\.reviews\.reviews-v1\.default\.db-1-example-com-\w{6}\.ironmesh$/,
  );
  expect(parseServerName(writeServerName(withHost))).toEqual(withHost);
});

test("a malformed server name does not parse", () => {
  for (const text of [
    "",
    "9080.reviews.default.ironmesh",
    "0.a.b.c.ironmesh",
    "70000.a.b.c.ironmesh",
    "1.A.b.c.ironmesh",
    "1.a.b.c.ironmesh.evil",
    "1.a.b.c.d.e.ironmesh",
    "1.a.b.c..ironmesh",
    `1.a.b.c.${"d".repeat(41)}.ironmesh`,
  ]) {
    expect(parseServerName(text)).toBeUndefined();
  }
});

test("long host names with a common prefix get distinct labels", () => {
  const [one, two] = ["1", "2"].map((number) =>
    hostLabel(`payments-production-eu-central-1-node-00${number}.example.com`),
  );
  expect(one).toStartWith("payments-production-eu-central-1-");
  expect(one).not.toBe(two);
});

test("host names that differ only in punctuation get distinct labels", () => {
  const names = ["db-1", "db.1", "db_1", "-db.1", "db.1.", "db-1-"];
  expect(new Set(names.map(hostLabel)).size).toBe(names.length);
  expect(hostLabel("DB-1")).toBe("db-1");
  expect(hostLabel("DB.1")).toBe(hostLabel("db.1"));
});

test("the longest server name fits in a ClientHello", () => {
  const label = "a".repeat(63);
  expect(
    writeServerName({
      port: 65535,
      service: label,
      workload: label,
      namespace: label,
      host: hostLabel("h".repeat(200)),
    }).length,
  ).toBeLessThanOrEqual(250);
});

test("SPIFFE IDs of the mesh's form are read and written; other forms are refused", () => {
  const id = { trustDomain: "test.mesh", namespace: "default", serviceAccount: "reviews" };
  expect(parseSpiffeId(spiffeIdOf(id))).toEqual({ ok: true, value: id });
  expect(parseSpiffeId(hostIdentity("test.mesh", "h1")).ok).toBe(true);
  for (const text of [
    "",
    "https://a/ns/b/sa/c",
    "spiffe://A/ns/b/sa/c",
    "spiffe://a/ns/b",
    "spiffe://a/ns/b/sa/c/d",
    "spiffe://a/ns/../sa/c",
    "spiffe://a/ns//sa/c",
    "spiffe://a/x/b/sa/c",
    "spiffe://a:1/ns/b/sa/c",
  ]) {
    expect(parseSpiffeId(text).ok).toBe(false);
  }
});
