import { expect, test } from "bun:test";
import { compiled } from "../../../test/support/policy/policy-calls.ts";
import { claimsToRecord, userIn } from "./recorded-claims.ts";

const claims = {
  iss: "https://a",
  sub: "b",
  groups: ["x"],
  address: { city: "Bonn", street: "y" },
  password: "z",
};

test("what policies ask of a user is kept, and says the same when it is read", () => {
  const when = ["groups", "address][city", "none"].map((name) => ({
    key: `request.auth.claims[${name}]`,
    values: ["*"],
  }));
  const kept = claimsToRecord(compiled({ "default/a": { rules: [{ when }] } }), { claims });
  expect(userIn(kept)).toEqual({
    claims: { iss: "https://a", sub: "b", groups: ["x"], address: { city: "Bonn" } },
  });
});

test("nothing is kept of a user for whom no policy asks", () => {
  const rules = [{ from: [{ source: { principals: ["*"] } }] }];
  expect(claimsToRecord(compiled({ "default/a": { rules } }), { claims })).toEqual([]);
  expect(userIn([["x-team", "blue"]])).toBeUndefined();
});

test("a claim of any name is a claim and nothing else", () => {
  const user = userIn([
    ["request.auth.claims[__proto__][admin]", "true"],
    ["request.auth.claims[a]", "no JSON"],
  ]);
  expect(Object.hasOwn(user?.claims ?? {}, "__proto__")).toBe(true);
  expect(({} as Record<string, unknown>)["admin"]).toBeUndefined();
  expect(user?.claims["a"]).toBe("no JSON");
});
