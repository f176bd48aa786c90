// Two real config servers with the default trust domain connect through the CLI.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { writeFileSync } from "node:fs";
import type { PartnerView } from "#agent/api/operator/federation.ts";
import { EXPORTS_PATH } from "#agent/api/security/federation.ts";
import { rootOf } from "#agent/io/trust-anchor.ts";
import { savedForms } from "#test/support/base/saved-forms.ts";
import { apiRequest } from "#test/support/server/config-server-client.ts";
import { RotatingMesh } from "#test/support/server/rotating-mesh.ts";

const [east, west] = [new RotatingMesh(), new RotatingMesh()];
const WORKLOAD = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: billing, namespace: shop, labels: { app: billing, owner: secret-team } }
spec:
  hosts: [vm-1]
  serviceAccount: billing
  process: { user: billing }
  services:
    - { name: billing, ports: [{ port: 80, protocol: HTTP }, { port: 53, protocol: UDP }] }
    - { name: ledger, ports: [{ port: 81 }] }
`;

const connect = (mesh: RotatingMesh, name: string, ...words: string[]) =>
  mesh.run("cluster", "partner", "connect", name, ...words, "--yes");
const pinOf = (mesh: RotatingMesh) => [
  ...["--server", mesh.registry.url],
  ...["--ca-sha256", mesh.read("server/ca-sha256").trim()],
];
function apply(mesh: RotatingMesh, text: string) {
  writeFileSync(`${mesh.directory}/file`, text);
  return mesh.run("apply", "-f", `${mesh.directory}/file`, "--now", "--yes");
}
/** A `connect` without options changes nothing, and polls at once. */
async function polled(mesh: RotatingMesh, name: string): Promise<PartnerView> {
  await connect(mesh, name);
  return JSON.parse((await mesh.run("cluster", "partner", "list", "-o", "json")).out).partners[0];
}

beforeAll(async () => {
  for (const mesh of [east, west]) {
    await mesh.start();
    await mesh.login();
  }
  const grant = ["--service-account", "shop/billing", "--address", "10.0.0.7"];
  const created = await east.run("host", "token", "create", "--host", "vm-1", ...grant);
  await east.join("vm-1", /im1\.\S+/.exec(created.out)?.[0]);
  await apply(east, WORKLOAD);
}, 60_000);
afterAll(() => Promise.all([east.close(), west.close()]));

test("a wrong hash, the mesh's own hash and its own name connect nothing", async () => {
  const wrong = ["--server", east.registry.url, "--ca-sha256", "0".repeat(64)];
  expect((await connect(west, "east", ...wrong)).err).toContain("shows no certificate with");
  expect((await connect(west, "east", ...pinOf(west))).err).toContain("this mesh's own hash");
  for (const name of ["mesh.local", "cluster.local"])
    expect((await connect(west, name, ...pinOf(east))).err).toContain(
      "means this mesh in policies",
    );
  expect((await west.run("cluster", "partner", "list")).out).toContain("no partner");
});

test("a mesh sees the exports only after the other has connected it, and nothing else", async () => {
  expect((await connect(west, "east", ...pinOf(east))).err).toContain(
    "has not connected this mesh",
  );
  const second = await connect(east, "west", ...pinOf(west), "--export", "billing.shop,nope.shop");
  expect(second.err).toContain("nope.shop is not exported");
  expect(await polled(west, "east")).toMatchObject({
    state: "connected",
    trustDomain: "mesh.local",
    imports: [{ host: "billing.shop.east.partner", ports: [80], endpoints: 1 }],
  });
  const stored = (await west.run("get", "trustdomains", "-o", "json")).out;
  for (const hidden of ["ledger", "vm-1", "secret-team"]) expect(stored).not.toContain(hidden);
  const anonymous = await apiRequest(east.registry, "GET", EXPORTS_PATH);
  expect(anonymous.status).toBe(403);
});

test("applying the stored resource again retains what the servers have fetched", async () => {
  const before = (await west.run("get", "trustdomains", "-o", "yaml")).out;
  expect((await apply(west, before)).out).toContain("unchanged");
  expect((await west.run("get", "trustdomains", "-o", "yaml")).out).toBe(before);
});

test("a partner's outage and a restart change neither roots nor services", async () => {
  const before = await polled(west, "east");
  await east.stop();
  await west.start();
  const { state, roots, imports } = await polled(west, "east");
  expect({ state, roots, imports }).toEqual({
    ...{ roots: before.roots, imports: before.imports },
    state: "unreachable",
  });
  await east.start();
});

test("a rotation waits until the partner has had the new root for a minute", async () => {
  const status = async () => (await west.ca("rotate", "--status")).out;
  const [old] = (await polled(east, "west")).roots;
  await west.ca("rotate", "--pause");
  expect((await polled(east, "west")).roots).toHaveLength(2);
  await polled(west, "east");
  expect(await status()).toContain("The partner east has not confirmed the new root");
  east.aheadMs = 61_000;
  await polled(west, "east");
  expect(await west.ca("rotate", "--resume")).toMatchObject({ exitCode: 0 });
  const { state, roots } = await polled(east, "west");
  expect([state, roots.length, roots[0]?.sha256 === old?.sha256]).toEqual(["connected", 1, false]);
  expect((await east.run("auth", "audit")).out).toContain("its roots are now");
}, 60_000);

test("a compromised root needs a new `connect`, which retains the exports", async () => {
  await west.ca("rotate", "--compromised", "--yes");
  expect(await polled(east, "west")).toMatchObject({
    state: "unreachable",
    problem: expect.stringContaining("with its current hash"),
  });
  await connect(east, "west", ...pinOf(west));
  expect(await polled(east, "west")).toMatchObject({
    state: "connected",
    exports: ["billing.shop", "nope.shop"],
  });
});

test("a bundle file is read as users save it, as JSON or PEM", async () => {
  const { body } = await apiRequest(west.registry, "GET", "/spiffe/bundle");
  const pem = rootOf(west.registry.trustBundle[0] ?? "");
  const file = `${east.directory}/bundle`;
  const endpoint = ["--bundle-endpoint", "https://127.0.0.1:1/", "--spiffe-id", "spiffe://a/b"];
  const read = async (content: string | Uint8Array) => {
    writeFileSync(file, content);
    return connect(east, "a", ...endpoint, "--bundle-file", file, "--dry-run");
  };
  for (const text of [JSON.stringify(body, undefined, 2), pem])
    for (const form of savedForms(text)) expect(await read(form)).toMatchObject({ exitCode: 0 });
  expect((await read("{}")).err).toContain(`${file} is no JSON Web Key Set`);
});

test("a disconnection removes the partner's services and its view of the exports", async () => {
  expect(await east.run("cluster", "partner", "disconnect", "west", "--yes")).toMatchObject({
    exitCode: 0,
  });
  await west.login(west.read("server/ca-sha256").trim());
  expect((await polled(west, "east")).state).toBe("waiting");
  await west.run("cluster", "partner", "disconnect", "east", "--yes");
  expect((await west.run("get", "services")).out).not.toContain("partner");
});
