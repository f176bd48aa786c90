// Tests real agents and a real server against certificates of another CA under the mesh's root.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { execFileSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { hostIdentity, serverIdentity } from "#agent/api/schema/spiffe.ts";
import { counted } from "#test/e2e/support/counted.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { BACKEND, UID } from "#test/e2e/support/ports.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";
import { opensslCa } from "#test/support/security/openssl-ca.ts";
import { issueBy, readCa } from "#test/support/security/other-issuer.ts";

const can = await canRun("a shared root");
let mesh: Mesh;
let sibling: string;

beforeAll(async () => {
  if (!can) return;
  mesh = await Mesh.up({
    prepare: async ({ directory }, early) => {
      const [root, state] = [opensslCa(directory, undefined), early.stateOf("server")];
      sibling = opensslCa(directory, root);
      await early.meshctl("ca", "import", opensslCa(directory, root), "--state-dir", state);
      execFileSync("chown", ["-R", `${UID.server}:${UID.server}`, state]);
    },
  });
});
afterAll(() => mesh?.down());

async function tunnelAs(identity: string): Promise<string> {
  const job = { authority: `${ADDRESS.b}:${BACKEND.echo}`, send: "hello" };
  return (await mesh.hbone({ ...job, ...(await issueBy(readCa(sibling), identity)) })).tail;
}

describe.skipIf(!can)("under a shared root", () => {
  test("another CA's workload is served only in a trusted namespace, also after a restart without a server", async () => {
    const pod = "spiffe://mesh.local/ns/storefront/sa/pod";
    expect(await tunnelAs(pod)).toBe("");
    await eventually("the agent logs the identity", () => mesh.log("agent-b").includes(pod));
    await mesh.apply(readFileSync("docs/examples/kubernetes-cluster.yaml", "utf8"));
    expect(await tunnelAs(pod)).toBe("hello");
    await mesh.kill("server");
    await mesh.kill("b", "SIGTERM");
    mesh.startAgent("b");
    await eventually("the agent serves the pod", async () => (await tunnelAs(pod)) === "hello");
    mesh.startServer();
    await mesh.untilServing("b");
    await eventually(
      "the server runs",
      async () => (await mesh.operate("cluster", "list")).code === 0,
    );
  });

  test("a process of no workload is served with its host's identity", async () => {
    const ran = await mesh.hosts.run("a", ["curl", "-s", "http://web/who"], { uid: UID.unmanaged });
    expect(ran.stdout).toContain(hostIdentity("mesh.local", "a"));
  });

  test.each([
    ["spiffe://other.example/ns/default/sa/client", "wrong_trust_domain"],
    ["spiffe://mesh.local/ns/default/sa/client", "untrusted_namespace"],
    [hostIdentity("mesh.local", "a"), "not_endorsed"],
  ])("an agent rejects %s of another CA", async (identity, reason) => {
    expect(await tunnelAs(identity)).toBe("");
    const refused = () => mesh.metric("b", "ironmesh_mesh_refused_total", `reason="${reason}"`);
    expect(await counted(1, refused)).toBe(1);
  });

  test("the server rejects another CA's config server", async () => {
    const { certificates, keyPem } = await issueBy(readCa(sibling), serverIdentity("mesh.local"));
    const own = `${mesh.hosts.directory}/other-server.pem`;
    writeFileSync(own, certificates.join("") + keyPem);
    const url = `https://${ADDRESS.c}:15010/servers/rotation`;
    const ran = await mesh.hosts.run("c", ["curl", "-sk", "--cert", own, "--json", "{}", url], {
      uid: 0,
    });
    expect(ran.stdout).toContain("only a config server of this mesh");
  });
});
