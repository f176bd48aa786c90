// Two meshes whose hosts reach each other call in both directions without gateways, on Bun and Deno.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import {
  PARTNER_ACCOUNTS as accounts,
  allowing,
  Site,
  shopOn,
} from "#test/e2e/support/partners.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";

let east: Site;
let west: Site;

async function expectCallsBothWays(): Promise<void> {
  for (const [from, to] of [
    [east, west],
    [west, east],
  ] as const) {
    const call = async (host: string) =>
      (await from.run("one", ["curl", "-s", "-m", "5", host], { uid: UID.client })).stdout;
    const seen = await eventually(`${from.name} calls ${to.name}`, async () =>
      (await call(`billing.shop.${to.name}.partner`)).match(/URI=([^"]+)/)?.at(1),
    );
    expect(seen).toBe(`spiffe://${from.name}/ns/shop/sa/web`);
    // The policy names only the partner, so the mesh's own workload of that name is denied.
    expect(await call("billing.shop.mesh")).toContain("RBAC: access denied");
  }
}

describe.if(await canRun("direct federation"))("two meshes with routes between them", () => {
  beforeAll(async () => {
    [east, west] = await Site.pair(
      { subnet: "10.82.1", accounts, hosts: ["one"] },
      { subnet: "10.82.2", accounts, hosts: ["one"] },
    );
    for (const [site, other] of [
      [east, west],
      [west, east],
    ] as const) {
      site.spawn("one", ["node", await site.program("backend")], { uid: UID.backend, log: "app" });
      await site.apply(shopOn(["one"]));
      await site.connect(other, "--export", "billing.shop");
      await site.apply(allowing({ trustDomains: [other.name], namespaces: ["shop"] }));
    }
  }, 300_000);
  afterAll(() => Promise.all([east?.down(), west?.down()]));

  test("call each other", expectCallsBothWays);

  test("call each other after a restart without any config server, one agent under Deno", async () => {
    for (const site of [east, west]) {
      await site.kill("server");
      await site.kill("one");
      site.startAgent("one", site === east ? "deno" : "bun");
      await site.untilServing("one");
    }
    await expectCallsBothWays();
  });
});
