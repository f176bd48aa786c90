// Tests `meshctl adopt` with unmodified apps: it turns observed traffic into policies that allow
// that traffic and deny the rest.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { ADDRESS, canRun, eventually, type HostName } from "#test/support/hosts/hosts.ts";

const can = await canRun("adopt");
const PORT = 7400;

let mesh: Mesh;
beforeAll(async () => {
  if (!can) return;
  mesh = await Mesh.up();
  const app = `require("node:http").createServer((_, reply) => reply.end("here")).listen(${PORT})`;
  mesh.hosts.spawn("b", ["node", "-e", app], { uid: UID.versionOne, log: "adopted" });
  await eventually("the app responds", async () => (await call("c", UID.outside)) === "200");
});
afterAll(() => mesh?.down());

/** Returns the HTTP status, followed by the decision id if the request was denied. */
async function call(host: HostName, uid: number): Promise<string> {
  const args = ["-s", "-m", "5", "-o", "/dev/null"];
  const writeOut = ["-w", "%{http_code} %header{x-ironmesh-decision}"];
  const url = `http://${ADDRESS.b}:${PORT}/`;
  return (await mesh.hosts.run(host, ["curl", ...args, ...writeOut, url], { uid })).stdout.trim();
}

test.skipIf(!can)(
  "observed clients are still served, and others are denied by a policy that explain names",
  async () => {
    const file = (host: string): string => `${mesh.hosts.directory}/seen-${host}.json`;
    const watching = (["a", "b"] as const).map((host) =>
      mesh.adopt(host, "--observe", "--for", "6s", "--host", host, "--save", file(host)),
    );
    const tables = async (host: HostName): Promise<number> =>
      (await mesh.hosts.run(host, ["nft", "list", "tables"], { uid: 0 })).stdout.split("_observed_")
        .length - 1;
    await eventually(
      "both hosts have observation rules",
      async () => (await tables("a")) + (await tables("b")) === 2,
    );
    // One short request from each client is enough.
    expect([await call("a", UID.versionTwo), await call("c", UID.outside)]).toEqual(["200", "200"]);
    for (const { code, stderr } of await Promise.all(watching))
      expect([code, stderr]).toEqual([0, expect.stringContaining("watching")]);
    expect([await tables("a"), await tables("b")]).toEqual([0, 0]); // the observation tables are removed

    const { stdout: yaml } = await mesh.adopt("a", file("a"), file("b"));
    const grants = [...yaml.matchAll(/^# +meshctl (host grant add .*)$/gm)].map(
      ([, args = ""]) => args,
    );
    expect(grants.toSorted()).toEqual([
      `host grant add a default/uid-${UID.versionTwo}`,
      `host grant add b default/uid-${UID.versionOne}`,
    ]);
    for (const args of grants) await mesh.meshctl(...args.split(" "));
    await mesh.apply(yaml);

    await eventually(
      "the meshed client reaches the app",
      async () => (await call("a", UID.versionTwo)) === "200",
    );
    expect(await call("c", UID.outside)).toBe("200");
    const [code, decision = ""] = (await call("a", UID.unmanaged)).split(" ");
    expect(code).toBe("403");
    expect(await mesh.meshctl("explain", decision)).toContain(
      `AuthorizationPolicy default/uid-${UID.versionOne}`,
    );
  },
);

test.skipIf(!can)("adopt --apply adds a label to a client that was declared by hand", async () => {
  const workload = (metadata: string): string => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { ${metadata} }
spec: { hosts: [a], serviceAccount: client, process: { uid: ${UID.versionOne} } }`;
  await mesh.apply(workload("name: shop"));
  const file = `${mesh.hosts.directory}/shop.yaml`;
  await Bun.write(file, workload("name: shop, labels: { app: shop }"));
  expect(
    await mesh.operate("adopt", "--apply", "-f", file, "--stage-duration", "1s"),
  ).toMatchObject({
    code: 5, // the client is idle
  });
  expect(await mesh.meshctl("get", "workload", "shop", "-o", "yaml")).toContain("app: shop");
});
