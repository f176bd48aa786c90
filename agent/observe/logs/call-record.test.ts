import { expect, test } from "bun:test";
import type { AuthzInput } from "#agent/policy/authz/attributes.ts";
import { headerReader } from "#agent/policy/request-view.ts";
import { callRecord } from "./call-record.ts";

function recordOf(policies: readonly string[], path: string, value = "a") {
  const headers = headerReader([
    ["x-request-id", value],
    ["authorization", "secret"],
  ]);
  const user = { claims: { iss: value, sub: value, key: "secret" } };
  const request = { ...headers, method: value, path, authority: value, scheme: "http", user };
  const caller = { identity: undefined, address: "10.0.0.1" };
  const destination = { port: 80 } as AuthzInput["destination"];
  const match = { namespace: "shop", workload: "shop/web", policies, allowed: true };
  return callRecord(match, { caller, destination, request, serverName: value }, 0);
}

test("a call's record has no query, path parameter, token or other claim", () => {
  const { line, owner } = recordOf(["shop/a"], "/a;id=secret/b?key=secret");
  expect(line).not.toContain("secret");
  expect([owner, JSON.parse(line).action]).toEqual(["shop", "a /a;/b"]);
});

test("neither a client nor a namespace's policies can push a mesh-wide policy out of a record", () => {
  const own = Array.from({ length: 100 }, (_, i) => `shop/${"a".repeat(250)}${i}`);
  const hostile = '\n"ä'.repeat(9_000);
  const { line, owner } = recordOf([...own, "istio-system/all"], hostile, hostile);
  expect(line).toMatch(/^[ -~]{1,7000}$/);
  expect([owner, JSON.parse(line).details.policies[0]]).toEqual(["shop+mesh", "istio-system/all"]);
});
