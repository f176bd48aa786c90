// Tests `explain` for the callers of partners, on an agent's snapshot.
import { expect, test } from "bun:test";
import type { DecisionRecord } from "#agent/api/messages/decision.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { hostOf } from "#test/support/policy/guarded-host.ts";
import { acme, allowing, IMPORTED, PARTNER_WEB, spire } from "#test/support/policy/partners.ts";
import { explainRecord } from "./explain-decision.ts";
import { explainQuery } from "./query.ts";
import { snapshotDirectory } from "./snapshot-directory.ts";

const EXPORTS = ["reviews.default"];
const PARTNERS = [acme(EXPORTS), spire("acme.example", EXPORTS), spire("bare", EXPORTS)];

function explained(from: string, resources: readonly ResourceDocument[], more = {}) {
  const query = { from, to: "reviews", port: 9080, ...more };
  const result = explainQuery(snapshotDirectory(hostOf(resources)), query);
  if (!result.ok) throw new Error(result.error.message);
  return result.value.results[0]?.explanation;
}

test.each(["other/ns/default/sa/web", "spiffe://other/billing", "other.example/billing"])(
  "%s is denied in the handshake, because its domain is no partner",
  (from) => {
    const { verdict, reason } = explained(from, PARTNERS) ?? {};
    expect([verdict, reason]).toEqual(["denied", expect.stringContaining("is no partner")]);
  },
);

test("a partner is denied at an unexported service that has no policy", () => {
  expect(explained(PARTNER_WEB, PARTNERS, { to: "ratings" })).toMatchObject({
    verdict: "denied",
    reason: "ratings.default.mesh is not exported to the partner acme",
    notes: [expect.stringContaining("partner connect acme --export ratings.default")],
  });
});

test.each([
  [PARTNER_WEB, "acme/ns/default/sa/web"],
  ["acme.example/billing", "acme.example/billing"],
  ["bare/billing", "spiffe://bare/billing"],
])("the policy suggested for %s admits that call and no other", (from, principal) => {
  const both = PARTNERS.map((one) => ({
    ...one,
    spec: { ...(one.spec as object), exports: [...EXPORTS, "ratings.default"] },
  }));
  const { verdict, admit = [], notes } = explained(from, both) ?? {};
  expect([verdict, admit.length]).toEqual(["denied", 1]);
  expect(notes).toEqual([expect.stringContaining("the first ALLOW policy denies all other")]);
  expect(JSON.stringify(admit)).toContain(`"principals":["${principal}"]`);
  const after = [...both, admit[0]?.value as ResourceDocument];
  const calls = [{}, { path: "/admin" }, { port: 9081 }, { to: "ratings" }];
  const verdicts = calls.map((call) => explained(from, after, call)?.verdict);
  expect(verdicts).toEqual(["allowed", "denied", "denied", "denied"]);
  expect(explained(from, after, { path: "/admin" })).toMatchObject({
    admit: [{ name: "default/reviews-partners", edit: "add" }],
    notes: [],
  });
});

test("a partner's client is never exempted from a DENY rule by an account of the mesh", () => {
  const policy = allowing("reviews", { notServiceAccounts: ["default/admin"] });
  const deny = {
    ...policy,
    metadata: { ...policy.metadata, name: "deny" },
    spec: { ...(policy.spec as object), action: "DENY" },
  };
  const resources = [...PARTNERS, deny, allowing("reviews", { trustDomains: ["acme"] })];
  for (const from of [PARTNER_WEB, "acme.example/billing"])
    expect(explained(from, resources)).toMatchObject({ verdict: "denied", admit: [] });
});

test("a recorded denial does not count as allowed after the export has ended", () => {
  const record = {
    from: { identity: PARTNER_WEB, address: "10.9.0.1" },
    to: { port: 9080, address: "10.0.0.1", service: "reviews.default.mesh" },
    cause: "authorization",
    by: "none",
  } as DecisionRecord;
  const reasons = [EXPORTS, []].map((exports) => {
    const workload = hostOf([acme(exports)]).workloads.find(({ name }) => name === "reviews");
    return workload && explainRecord(record, { workload })?.reason;
  });
  expect(reasons).toEqual([
    "no ALLOW policy applies, and a partner needs one that names it",
    "reviews.default.mesh is not exported to the partner acme",
  ]);
});

test("an agent explains a call to an imported service, and lists no partner's host as its own", () => {
  const service = { host: IMPORTED, name: IMPORTED, namespace: "istio-system" };
  const ports = [{ port: 80, name: "", protocol: "HTTP" }];
  const imported = { ...service, vip4: "240.240.0.9", vip6: "2001:2::9", ports };
  const directory = snapshotDirectory(hostOf([acme([])], [imported]));
  const result = explainQuery(directory, { from: "reviews", to: IMPORTED });
  expect(result.ok && result.value.results[0]?.explanation).toMatchObject({
    verdict: "unknown",
    reason: expect.stringContaining("NAME/ns/default/sa/reviews"),
    notes: [expect.stringContaining("10.9.0.1 port 15008"), expect.anything()],
  });
  expect(directory.hosts.map(({ name }) => name)).toEqual(["vm1"]);
});
