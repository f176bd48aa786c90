import { expect, test } from "bun:test";
import fc from "fast-check";
import { JOIN_METHODS } from "#agent/api/session/attestation.ts";
import { propertyRuns } from "#test/support/base/full-tier.ts";
import { type MachineSelector, selectorProblem, unmatchedClaim } from "./join-rules.ts";

const ISSUER = "https://id.example.com";
/** What a stranger cannot choose. All other claims may have any value. */
const OWNED = ["account", "project", "key", "sub", "tenant"];
const CLAIMS = [...OWNED, "role", "zone", "name", "serial", "aud"];

const selectors: fc.Arbitrary<MachineSelector> = fc.record(
  {
    method: fc.constantFrom(...JOIN_METHODS),
    claims: fc.dictionary(
      fc.constantFrom(...CLAIMS),
      fc.array(fc.constantFrom("ours", "ours", "ours*", "*ours"), { minLength: 1, maxLength: 2 }),
      { maxKeys: 2 },
    ),
    issuer: fc.constant(ISSUER),
    ca: fc.constant("a CA"),
    accountClaim: fc.constantFrom("tenant", "aud"),
  },
  { requiredKeys: ["method", "claims"] },
);

test("no accepted rule admits a stranger, unless the rule's own CA vouches for the machine", () => {
  const accepted = selectors.filter((selector) => selectorProblem(selector) === undefined);
  const property = fc.property(accepted, ({ method, claims, ca }) => {
    if (method === "x509" || method === "ssh") return void expect(ca).toBeDefined();
    const isOwned = (name: string) => OWNED.includes(name) || (name === "serial" && ca);
    const stranger = (name: string) => [isOwned(name) ? "ours-not-ours" : "ours"];
    expect(unmatchedClaim(claims, stranger)).toBeDefined();
    expect(unmatchedClaim(claims, () => [])).toBeDefined();
    expect(unmatchedClaim(claims, () => ["other", "ours"])).toBeUndefined();
  });
  fc.assert(property, propertyRuns(1_000));
});

test.each<[MachineSelector, string]>([
  [{ method: "aws", claims: { account: ["1"] } }, "add --claim role=VALUE without"],
  [{ method: "aws", claims: { account: ["1"], role: ["arn:aws:iam::1:role/web"] } }, "never match"],
  [{ method: "tpm", claims: { key: ["9C1F"] } }, "never match"],
  [{ method: "aws", claims: { acount: ["1"] } }, "have acount, which aws lacks"],
  [{ method: "aws", claims: {}, ca: "a CA" }, "has no effect for aws"],
  [{ method: "tpm", claims: { serial: ["01"] } }, "is required for the claim serial"],
  [
    { method: "oidc", claims: { sub: ["a"] }, issuer: "https://accounts.google.com" },
    "use the method gcp",
  ],
  [
    {
      method: "oidc",
      claims: { ref: ["main"] },
      accountClaim: "ref",
      issuer: "https://gitlab.com",
    },
    "other people's repositories",
  ],
])("the rule %j is refused", (selector, reason) => {
  expect(selectorProblem(selector)?.[1]).toContain(reason);
});
