// Tests a cloned machine that connects to a different config server than its original. Uses two
// servers over one Consul, and real agents.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import type { MeshStatus } from "#agent/api/operator/operator-api.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import {
  ON_CONSUL,
  SECOND_PORT,
  startConsul,
  startSecondServer,
} from "#test/e2e/support/two-servers.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";

const can = await canRun("copied machines and two config servers");
let mesh: Mesh;

beforeAll(async () => {
  if (!can) return;
  // Join tokens name both servers, so every agent may connect to either.
  const both = [...ON_CONSUL, "--advertise", `${ADDRESS.c}:${SECOND_PORT}`];
  mesh = await Mesh.up({ serverArgs: both, prepare: startConsul });
  await startSecondServer(mesh);
});
afterAll(() => mesh?.down());

const status = async (): Promise<MeshStatus> =>
  JSON.parse(await mesh.meshctl("status", "-o", "json"));

describe.skipIf(!can)("a clone that connects to the other config server", () => {
  test("is rejected while the original still serves, and never takes over the host's address", async () => {
    const { version } = await status();
    const { vip4 } = await mesh.vipOf("web.default.mesh");
    mesh.startCopy("b");
    const refusals = () =>
      mesh.log("server-2").split("another machine presents this host's").length - 1;
    const codes = new Set<string>();
    await eventually(
      "both servers reject the clone",
      async () => {
        codes.add((await mesh.curl("--resolve", `web:80:${vip4}`, "http://web/copies")).code);
        const { hosts } = await status();
        expect(hosts.find(({ name }) => name === "b")?.address).toBe(ADDRESS.b);
        return refusals() > 0;
      },
      90_000,
    );
    expect(codes).toEqual(new Set(["200"]));
    expect((await status()).version).toBe(version);
    await eventually("the clone's status reports the conflict", async () =>
      (await mesh.statusOfCopy()).stdout.includes(
        `another machine is connected as b, from ${ADDRESS.b}`,
      ),
    );
  });
});
