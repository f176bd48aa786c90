// Tests how OIDC claims, in the shapes that providers document, map to user names, subjects and
// roles.
import { expect, test } from "bun:test";
import { boundRoles, userFromClaims } from "./oidc-user.ts";

test("an email address counts only if the provider has verified it", () => {
  const email = "Ann@Example.com";
  for (const email_verified of [true, "true"])
    expect(userFromClaims({ sub: "1", email, email_verified }, "groups")).toEqual({
      name: "oidc:ann@example.com",
      subjects: ["sub:1", "email:ann@example.com"],
    });
  for (const email_verified of [false, undefined, "false", 1]) {
    const person = userFromClaims({ sub: "2", email, email_verified }, "groups");
    expect(person.subjects).toEqual(["sub:2"]);
    expect(person.name).toMatch(/^oidc:Ann@Example\.com~[0-9a-f]{12}$/);
  }
  const kelvin = { sub: "3", email: "\u212aim@example.com", email_verified: true };
  expect(userFromClaims(kelvin, "groups").subjects).toEqual(["sub:3"]);
});

test("two users with the same user name get different names, and no name contains control characters", () => {
  const nameOf = (sub: string, preferred_username: string) =>
    userFromClaims({ sub, preferred_username }, "groups").name;
  expect(nameOf("1", "admin")).not.toBe(nameOf("2", "admin"));
  expect(nameOf("a|b", "\u001b[2J\n=cmd()")).toMatch(/^oidc:user~[0-9a-f]{12}$/);
});

test("groups are read from a list or a string, in a claim named plainly, by URL or by path", () => {
  const groupsOf = (claims: object, name: string) =>
    userFromClaims({ sub: "1", ...claims }, name).subjects.slice(1);
  expect(groupsOf({ groups: ["/a/b", 7, "", null] }, "groups")).toEqual(["group:/a/b"]);
  expect(groupsOf({ hd: "example.com" }, "hd")).toEqual(["group:example.com"]);
  expect(groupsOf({ "https://a.example/g": ["x"] }, "https://a.example/g")).toEqual(["group:x"]);
  expect(groupsOf({ realm_access: { roles: ["x"] } }, "realm_access.roles")).toEqual(["group:x"]);
  expect(groupsOf({}, "constructor.name")).toEqual([]);
});

test("a user is partial if one of its groups is no subject, or the provider only refers to them", () => {
  const isPartial = (claims: object, name = "groups") =>
    userFromClaims({ sub: "1", ...claims }, name).isPartial;
  const overage = { _claim_names: { groups: "src1" } };
  expect([isPartial({ groups: ["x".repeat(257)] }), isPartial(overage)]).toEqual([true, true]);
  expect([isPartial({ groups: ["x", ""] }), isPartial(overage, "roles")]).not.toContain(true);
});

test("bindings match exactly and by type, and their roles add up", () => {
  const person = userFromClaims({ sub: "platform", groups: ["team-ab", "b", "c"] }, "groups");
  const rolesBy = (...bindings: [string, "admin" | `write:${string}`][]) =>
    boundRoles(
      person,
      bindings.map(([subject, role]) => ({ subject, roles: [role] })),
    );
  expect(
    rolesBy(["group:team-a", "admin"], ["group:platform", "admin"], ["group:B", "admin"]),
  ).toEqual([]);
  expect(rolesBy(["group:c", "write:c"], ["group:b", "write:b"])).toEqual(["write:b", "write:c"]);
});
