// Tests the operator middleware alone. registry/tests/roles.test.ts tests it with every real route.
import { expect, test } from "bun:test";
import { Hono } from "hono";
import { EXPIRES_FIELD } from "#agent/api/operator/operator-api.ts";
import { mayTap, type Role } from "#agent/api/operator/roles.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { hashOfSecret } from "#registry/ca/secrets.ts";
import { type OperatorAuthDeps, onlyOperators } from "./require-operator.ts";

const DAY_MS = 86_400_000;

/** Sends a POST as an operator who has used up the writers' rate limit. */
async function post(path: string, role: Role, leftDays = 30): Promise<Response> {
  const operator = {
    name: "ann",
    roles: [role],
    secretSha256: hashOfSecret("secret"),
    createdAtMs: -90 * DAY_MS,
    expiresAtMs: (1 + leftDays) * DAY_MS,
  };
  const deps = {
    store: { operators: async () => [operator] },
    limits: { write: () => 1_000 },
    clock: { wallMs: () => DAY_MS },
    log: SILENT_LOG,
  } as unknown as OperatorAuthDeps;
  const app = new Hono()
    .use(onlyOperators(deps))
    .on("POST", ["/v1/login", "/v1/apply", "/v1/taps"], (c) => c.text("ok"))
    .all("/v1/any/*", (c) => c.text("ok"));
  return await app.request(path, { method: "POST", headers: { authorization: "Bearer secret" } });
}

test.each<[string, Role, number]>([
  ["/v1/any/a", "write:shop", 404],
  ["/v1/any/a", "admin", 200],
  ["/v1/taps", "tap:shop", 200],
  ["/v1/apply", "tap:shop", 403],
  ["/v1/apply", "write:shop", 429],
  ["/v1/apply", "admin", 200],
  ["/v1/login", "write:shop", 200],
])("POST %s with the role %s gets %d", async (path, role, status) => {
  expect((await post(path, role)).status).toBe(status);
});

test.each<Role>(["read", "write:shop"])(
  "a denial of the role %s names the next action",
  async (role) => {
    expect(await (await post("/v1/taps", role)).text()).toContain("ask an admin for the role");
  },
);

test("an operator is warned only in the last 14 days of the token", async () => {
  expect((await post("/v1/login", "read", 14)).headers.get(EXPIRES_FIELD)).toBeNull();
  expect((await post("/v1/login", "read", 13)).headers.get(EXPIRES_FIELD)).toStartWith("ann ");
});

test("only an admin and a matching tap role see a namespace's requests", () => {
  const roles: Role[] = ["admin", "tap:*", "tap:shop", "tap:bank", "write:shop", "read"];
  expect(roles.filter((role) => mayTap([role], "shop"))).toEqual(["admin", "tap:*", "tap:shop"]);
});

test.each([
  ["/v1/clusters", 200],
  ["/v1/clusters/a/check", 200],
  ["/v1/clusters/a", 401],
  ["/v1/apply", 401],
])("the server's local secret at %s gets %d", async (path, status) => {
  const deps = {
    store: { operators: async () => [], secret: async () => undefined },
    userSessions: { find: async () => ({ ok: false, error: "unknown" }) },
    localSha256: () => hashOfSecret("local"),
    clock: { wallMs: () => DAY_MS },
    log: SILENT_LOG,
  } as unknown as OperatorAuthDeps;
  const app = new Hono().use(onlyOperators(deps)).all("*", (c) => c.text("ok"));
  expect((await app.request(path, { headers: { authorization: "Bearer local" } })).status).toBe(
    status,
  );
});
