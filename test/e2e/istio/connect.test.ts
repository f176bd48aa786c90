// Follows docs/tasks/istio.md with a running mesh and an istiod that has its self-signed CA.
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import { readFileSync, writeFileSync } from "node:fs";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { describeOnPlatforms } from "#test/e2e/support/platforms.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import { Cluster } from "#test/support/istio/cluster.ts";
import { fillTokenSecrets } from "#test/support/istio/token-secrets.ts";

setDefaultTimeout(240_000);
const suite = await describeOnPlatforms("meshctl cluster connect");
const CIDRS = "--cidr=10.244.0.0/16,10.96.0.0/16";
const CONNECT = ["cluster", "connect", "prod", "--namespace", "shop", CIDRS];
const ACCOUNT = { name: "ironmesh-prod", namespace: "ironmesh-system" };
const CART = "http://cart.shop.svc.cluster.local/";
const revision = (trustDomain: string) => ({
  apiVersion: "v1",
  kind: "ConfigMap",
  metadata: { name: "istio-canary", namespace: "istio-system" },
  data: { mesh: `trustDomain: ${trustDomain}` },
});

suite("meshctl cluster", () => {
  let mesh: Mesh;
  let cluster: Cluster;

  beforeAll(async () => {
    mesh = await Mesh.up({
      agentArgs: ["--workers", "1"],
      serverArgs: ["--trust-domain", "cluster.local"],
    });
    cluster = await Cluster.up(mesh.hosts, "", false);
    await cluster.api.createNamespace("shop");
    await cluster.addService("shop", "cart");
    await cluster.addPod({ namespace: "shop", app: "cart", mode: "sidecar" });
  });
  afterAll(() => {
    cluster?.down();
    return mesh?.down();
  });

  const connect = (...more: string[]) =>
    mesh.operate(...CONNECT, "--kubeconfig", cluster.api.kubeconfig, ...more);
  const createToken = () => cluster.api.createToken(ACCOUNT.namespace, ACCOUNT.name);
  const untilCart = (isServed: boolean) =>
    eventually(
      `the pod is served: ${isServed}`,
      async () => {
        const { body } = await mesh.curl("-m", "2", CART).catch(() => ({ body: "" }));
        return body.includes("called by default/client") === isServed;
      },
      30_000,
    );

  async function expectUnchanged(reason: string, ...more: string[]): Promise<string> {
    const { code, stdout, stderr } = await connect(...more);
    expect(stderr).toContain(reason);
    expect([code, JSON.parse(await mesh.meshctl("cluster", "list", "-o", "json"))]).toEqual([
      1,
      [],
    ]);
    return stdout;
  }

  async function runFromGuide(title: string): Promise<void> {
    const guide = readFileSync("docs/tasks/istio.md", "utf8");
    const script = guide
      .split("```sh\n")
      .find((block) => block.startsWith(`# ${title}`))
      ?.split("```")[0];
    const command = ["sh", "-ec", `cd ${mesh.hosts.directory}\n${script}`];
    const ran = await mesh.hosts.run("c", command, {
      uid: 0,
      env: { KUBECONFIG: cluster.api.kubeconfig },
    });
    expect(ran).toMatchObject({ code: 0 });
  }

  test("connect prints the RBAC if the account or a permission is missing", async () => {
    await cluster.api.apply(await expectUnchanged("has no token for the mesh's service account"));
    await fillTokenSecrets(cluster.api);
    const rbac = await expectUnchanged(
      "may not list services in default",
      "--namespace",
      "default",
    );
    expect(rbac).toContain("namespace: default");
  });

  test("another root fails the check, until the mesh has rotated to istiod's", async () => {
    await expectUnchanged("the cluster has Istio", "--no-istio");
    await expectUnchanged("lacks the mesh's root");
    await runFromGuide("the root of istiod");
    await runFromGuide("a new intermediate");
    const rotation = [
      "--cacerts",
      `${mesh.hosts.directory}/cacerts`,
      "--state-dir",
      mesh.stateOf("server"),
    ];
    expect(await mesh.operate("ca", "rotate", ...rotation)).toMatchObject({ code: 0 });
    expect(await connect("--dry-run")).toMatchObject({ code: 0 });
  });

  test("a missing route from the hosts fails the check", async () => {
    const route = async (verb: string) => {
      for (const host of ["a", "b"] as const)
        await mesh.hosts.run(host, ["ip", "route", verb, "unreachable", "10.244.0.0/25"], {
          uid: 0,
        });
    };
    await route("add");
    try {
      await expectUnchanged("no pod is reachable from a (");
    } finally {
      await route("del");
    }
  });

  test("a pod outside the CIDRs fails the check, and so do missing CIDRs", async () => {
    const command = [...CONNECT.slice(0, -1), "--kubeconfig", cluster.api.kubeconfig];
    expect((await mesh.operate(...command)).stderr).toContain("--namespace needs --cidr");
    expect((await mesh.operate(...command, "--cidr=10.96.0.0/16")).stderr).toMatch(
      /is outside the cluster's CIDRs.*nothing was changed/s,
    );
  });

  test("a VM calls the pod after one command, and a second run changes nothing", async () => {
    expect((await connect()).stderr).toContain("cluster prod is connected; services: 1");
    await untilCart(true);
    const { stdout, stderr } = await connect();
    expect(stdout + stderr).toMatch(/prod +unchanged.*the token is unchanged/s);
  });

  test("a valid token replaces the stored one, which a restarted server uses", async () => {
    const file = `${mesh.hosts.directory}/token`;
    const replace = async (token: string) => {
      writeFileSync(file, token, { mode: 0o600 });
      return (await mesh.operate("cluster", "connect", "prod", "--token-file", file)).stderr;
    };
    expect(await replace("invalid")).toMatch(/401.*nothing was changed/s);
    expect(await replace(await createToken())).toContain("the token is stored");
    await mesh.kill("server");
    mesh.startServer();
    await eventually("the source is in sync", async () =>
      (await mesh.operate("status", "-o", "json")).stdout.includes('"synced"'),
    );
  });

  test("check and status report a later revision with another trust domain", async () => {
    await cluster.api.apply(revision("other.example"));
    expect(await mesh.operate("cluster", "check", "prod")).toMatchObject({ code: 1 });
    await eventually("status has the problem", async () =>
      (await mesh.operate("status")).stderr.includes("other.example"),
    );
    await cluster.api.apply(revision("cluster.local"));
    expect(await mesh.operate("cluster", "check", "prod")).toMatchObject({ code: 0 });
  });

  test("disconnect removes the services and the token", async () => {
    await mesh.meshctl("cluster", "disconnect", "prod", "--now", "--yes");
    await untilCart(false);
    expect(await mesh.meshctl("get", "services")).not.toContain("cart");
    expect(JSON.parse(await mesh.meshctl("cluster", "list", "-o", "json"))).toEqual([]);
  });
});
