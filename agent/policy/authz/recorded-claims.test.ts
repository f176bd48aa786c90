// Tests which JWT claims are recorded with a decision.
import { expect, test } from "bun:test";
import { compiled } from "#test/support/policy/policy-calls.ts";
import { claimsToRecord, userIn } from "./recorded-claims.ts";

const claims = {
  iss: "https://a",
  sub: "b",
  groups: ["x"],
  address: { city: "Bonn", street: "y" },
  password: "z",
};

test("the claims that policies use are recorded and read back unchanged", () => {
  const when = ["groups", "address][city", "none"].map((name) => ({
    key: `request.auth.claims[${name}]`,
    values: ["*"],
  }));
  const kept = claimsToRecord(compiled({ "default/a": { rules: [{ when }] } }), { claims });
  expect(userIn(kept)).toEqual({
    claims: { iss: "https://a", sub: "b", groups: ["x"], address: { city: "Bonn" } },
  });
});

test("no claim is recorded if no policy uses claims", () => {
  const rules = [{ from: [{ source: { principals: ["*"] } }] }];
  expect(claimsToRecord(compiled({ "default/a": { rules } }), { claims })).toEqual([]);
  expect(userIn([["x-team", "blue"]])).toBeUndefined();
});

test("a claim named __proto__ does not pollute prototypes", () => {
  const user = userIn([
    ["request.auth.claims[__proto__][admin]", "true"],
    ["request.auth.claims[a]", "no JSON"],
  ]);
  expect(Object.hasOwn(user?.claims ?? {}, "__proto__")).toBe(true);
  expect(({} as Record<string, unknown>)["admin"]).toBeUndefined();
  expect(user?.claims["a"]).toBe("no JSON");
});
