// Tests `meshctl policy access` against a real config server. test/e2e/security/teams.test.ts has real traffic.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { app, openRepository } from "#test/support/server/resource-repository.ts";
import type { Grant } from "./grants.ts";

let repo: Awaited<ReturnType<typeof openRepository>>;
const policy = (name: string, spec: object, annotations = {}) => ({
  apiVersion: "security.istio.io/v1",
  kind: "AuthorizationPolicy",
  metadata: { name, namespace: "team", annotations },
  spec,
});
const naming = (...principals: string[]) => ({ rules: [{ from: [{ source: { principals } }] }] });
const listed = async (): Promise<Grant[]> =>
  JSON.parse((await repo.writer("policy access list -o json")).out);

beforeAll(async () => {
  repo = await openRepository();
  await repo.mesh.join("db", "10.0.0.1", "team/db", "team/v2");
  await repo.mesh.apply([app("db", "team")]);
});
afterAll(() => repo.close());

test("a grant is refused while it would be the first ALLOW policy of any of the service's Workloads", async () => {
  const grant = () => repo.writer("policy access grant user:bob db -n team --for 1h --yes");
  await repo.mesh.apply([
    policy("tried", naming("*"), { "istio.io/dry-run": "true" }),
    policy("denying", { ...naming("user:eve"), action: "DENY" }),
    policy("elsewhere", { ...naming("*"), selector: { matchLabels: { app: "web" } } }),
  ]);
  expect((await grant()).err).toContain("would deny all its other clients");
  const v2 = app("db", "team", "v2");
  await repo.mesh.apply([
    policy("db", { ...naming("*", "group:dba"), selector: { matchLabels: { app: "db" } } }),
    { ...v2, metadata: { ...v2.metadata, name: "v2" }, spec: { ...v2.spec, hosts: ["other"] } },
  ]);
  expect((await grant()).err).toContain("has no ALLOW policy at Workload team/v2");
  await repo.admin("delete workload v2 -n team --yes");
});

test("a writer grants, renews, lists and revokes access", async () => {
  for (const more of ["80 --for 8h", "--for 1h"])
    expect(await repo.writer(`policy access grant user:bob db ${more} -n team`)).toMatchObject({
      exitCode: 0,
      out: expect.stringContaining("user:bob may reach db until"),
    });
  const [shared, own] = await listed();
  expect([shared, own]).toMatchObject([
    { policy: "db", principals: ["group:dba"], targets: ["app=db"], isShared: true },
    { principals: ["user:bob"], targets: ["db"], ports: ["8080"], isExpired: false },
  ]);
  expect(Math.round((Date.parse(own?.expires ?? "") - Date.now()) / 3_600_000)).toBe(1);
  expect((await repo.writer("policy access list")).out).toMatch(
    /group:dba .* never\n.* user:bob .*\(in /,
  );
  expect((await repo.writer("policy access revoke db -n team")).err).toContain(
    "also admits other clients",
  );
  expect(await repo.writer(`policy access revoke ${own?.policy} -n team`)).toMatchObject({
    exitCode: 0,
  });
  expect(await repo.names()).not.toContain(own?.policy);
});

test("revoking the last ALLOW policy leaves the port closed", async () => {
  await repo.writer("policy access grant user:bob db -n team --for 1h");
  await repo.admin("delete ap db -n team --yes");
  const [{ policy: name = "" } = {}] = await listed();
  expect((await repo.writer(`policy access revoke ${name} -n team`)).err).toContain(
    "stays without rules",
  );
  const left = (await repo.stored()).resources.find(({ metadata }) => metadata.name === name);
  expect([left?.spec, await listed()]).toEqual([{ targetRefs: [expect.anything()] }, []]);
});

test.each([
  ["bob db --for 1h", "names no person or group"],
  ["user:* db --for 1h", "names no person or group"],
  ["user:bob db", "--for"],
  ["user:bob dv --for 1h -n team", "declares the service dv"],
  ["user:bob db 8080 --for 1h -n team", "has no TCP port 8080"],
])("`access grant %s` fails", async (words, reason) => {
  expect((await repo.writer(`policy access grant ${words}`)).err).toContain(reason);
});

test("a grant names another one of that person that lasts longer", async () => {
  const targetRefs = [{ group: "", kind: "Service", name: "db" }];
  await repo.mesh.apply([policy("standing", { ...naming("user:ann"), targetRefs })]);
  const { out } = await repo.writer("policy access grant user:ann db -n team --for 1h --yes");
  expect(out).toContain("standing admits it for longer, until it is revoked");
});
