// Follows docs/tasks/teams.md. The team and the person work on c, and vm1 and vm2 are a and b.
import { afterAll, beforeAll, expect, setDefaultTimeout } from "bun:test";
import { readFileSync, writeFileSync } from "node:fs";
import { resolve } from "node:path";
import { addAccessGateway, Laptop } from "#test/e2e/support/laptop.ts";
import type { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { sharedMesh } from "#test/e2e/support/shared-mesh.ts";
import { testIf } from "#test/support/base/test-if.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";

setDefaultTimeout(300_000);
const can = await canRun("a team that serves itself");
const test = testIf(can);

/** The hosts share this machine's passwd file, so two of Debian's static users stand in. */
const [CART, CHECKOUT] = [5, 6];
const page = readFileSync("docs/tasks/teams.md", "utf8")
  .replaceAll("vm1", "a")
  .replaceAll("vm2", "b")
  .replace('"shop-*"', "games, man")
  .replace("shop-cart", "games")
  .replace("shop-checkout", "man");
const [delegation = "", service = ""] = [...page.matchAll(/^```yaml\n(.*?)^```$/gms)].map(
  ([, block]) => block,
);

let mesh: Mesh;
let team: Laptop;
const file = (name: string): string => `${mesh.hosts.directory}/${name}`;
/** The arguments of the page's command that begins with these words. */
const command = (start: string): string[] =>
  (new RegExp(`^meshctl (${start}.*)$`, "m").exec(page)?.[1] ?? "")
    .split(" ")
    .map((word) => (word.endsWith(".yaml") ? file(word) : word));
const CURL = ["curl", "-s", "-m", "10", "-w", "%{http_code}", "-o", "/dev/null"];
const status = async (uid: number, url: string): Promise<string> =>
  (await mesh.hosts.run("a", [...CURL, url], { uid })).stdout;
const DIRECT = `http://${ADDRESS.b}:8085/`;

beforeAll(async () => {
  if (!can) return;
  mesh = await sharedMesh();
  writeFileSync(file("shop.yaml"), delegation);
  writeFileSync(file("cart.yaml"), service);
  const app = await mesh.hosts.nodeProgram(resolve("test/e2e/programs/adopt-apps.ts"));
  mesh.hosts.spawn("b", ["node", app, "8085"], { uid: CART, log: "cart" });
  await eventually("the app responds", async () => (await status(UID.unmanaged, DIRECT)) === "200");
  await mesh.meshctl(...command("apply -f shop.yaml"));
  team = await new Laptop(mesh, "shop-ci").logIn("shop-ci", ["--role", "write:shop"]);
});
afterAll(async () => {
  for (const name of can ? ["shop-ci", "bob"] : [])
    await mesh.operate("auth", "operator", "revoke", name);
});

test("a team declares and protects its service, admits a person for a while, and removes it", async () => {
  const declare = () => team.meshctl(...command("apply -f cart.yaml"));
  // The mesh's first Workloads select uids, which could be the team's users.
  expect((await declare()).stderr).toContain("may take processes of Workload default/backend on b");
  for (const name of ["backend", "client"])
    await mesh.meshctl("delete", "workload", name, "--now", "--yes");
  expect(await declare()).toMatchObject({ code: 0 });
  await eventually(
    "checkout reaches cart",
    async () => (await status(CHECKOUT, "http://cart.shop.mesh/")) === "200",
  );
  expect(await status(UID.unmanaged, DIRECT)).toBe("403");

  writeFileSync(file("wide.yaml"), service.replace("8085", "9000"));
  const refused = await team.meshctl("apply", "-f", file("wide.yaml"));
  expect(refused.stderr).toContain(
    /^```text\n(port 9000.*)$/m.exec(page)?.[1] ?? "the page's error",
  );
  expect(refused.stderr).not.toContain("--confirm");

  // A gateway may listen on any port, so it gets a host without the team's Workloads.
  await team.meshctl("delete", "workload", "checkout", "-n", "shop", "--now", "--yes");
  await addAccessGateway(mesh);
  const bob = await new Laptop(mesh, "bob").logIn("bob");
  expect(await team.meshctl(...command("policy access grant"), "--wait")).toMatchObject({
    code: 0,
  });
  const { ports, child } = await bob.forward("cart", ":80", "-n", "shop");
  const forwarded = async () => (await bob.run([...CURL, `http://127.0.0.1:${ports[0]}/`])).stdout;
  expect([await forwarded(), await status(UID.unmanaged, DIRECT)]).toEqual(["200", "403"]);
  const listed = (await team.meshctl(...command("policy access list"))).stdout;
  const [, policy = ""] = /^shop +(\S+) +user:bob +cart +8085 .*\(in /m.exec(listed) ?? [];
  expect(await team.meshctl("policy", "access", "revoke", policy, "-n", "shop")).toMatchObject({
    code: 0,
  });
  await eventually("the access ends", async () => (await forwarded()) !== "200");
  child.kill();

  const removed = await team.meshctl(...command("delete -f"), "--ignore-not-found", "--wait");
  expect(removed).toMatchObject({ code: 0 });
  expect(await mesh.meshctl("host", "grant", "list")).not.toContain("shop/");
  expect(await status(UID.unmanaged, DIRECT)).toBe("200");
});
