// Tests the Workload API under the hardened unit, with systemd's cgroups and a mounted directory.
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import { execFileSync } from "node:child_process";
import { eventually, Hosts } from "#test/support/hosts/hosts.ts";
import { canBoot, Machine } from "./support/machine.ts";
import { installServer, joinToken, shareRuntime } from "./support/mesh.ts";

setDefaultTimeout(900_000); // the first hook may build the base image
const isHere = canBoot("the Workload API");
const SELECTORS = {
  user: "daemon",
  slice: "app.slice",
  gid: "2",
  cgroups: "[app.slice/task.service]",
};
const RESOURCES = [
  ...Object.entries(SELECTORS).map(
    ([name, value]) => `kind: Workload, metadata: { name: ${name} },
      spec: { hosts: [a], serviceAccount: ${name}, process: { ${name}: ${value} }, workloadApi: X509_AND_JWT }`,
  ),
  `kind: MeshConfig, metadata: { name: mesh, namespace: istio-system }, spec: { jwtIssuer: "https://id.example.com" }`,
].map((text) => `{ apiVersion: ironmesh.dev/v1, ${text} }`);
const RUN =
  "systemd-run -q -p BindReadOnlyPaths=/run/ironmesh-workload:/mnt -E SPIFFE_ENDPOINT_SOCKET=unix:///mnt/api.sock";

let hosts: Hosts;
let a: Machine;
const identity = (options: string) =>
  a.sh(
    `${RUN} --wait -p StandardOutput=truncate:/run/out ${options} /srv/spiffe x509; cat /run/out`,
  );

beforeAll(async () => {
  if (!isHere) return;
  hosts = await Hosts.up();
  a = await Machine.boot("a", hosts.namespaceOf("a"));
  await installServer(a);
  shareRuntime(
    a,
    "srv/spiffe",
    execFileSync("bash", ["test/peers/spiffe"], { encoding: "utf8" }).trim(),
  );
  a.write("srv/mesh.yaml", RESOURCES.join("\n---\n"));
  await a.sh(`echo ${await joinToken(a, "a", Object.keys(SELECTORS))} | meshctl join - 2>&1`);
  await a.sh("systemctl start app.slice; meshctl apply -f /srv/mesh.yaml --wait");
  await eventually("the API serves", async () => (await identity("--uid daemon")).includes("/sa/"));
});
afterAll(async () => {
  await a?.remove();
  await hosts?.down();
});

test.skipIf(!isHere)("the selectors have the redirect's precedence", async () => {
  expect(await identity("--gid 2 --slice app --uid daemon --unit task")).toEndWith("/sa/cgroups");
  expect(await identity("--gid 2 --slice app --uid daemon")).toEndWith("/sa/user");
  expect(await identity("--gid 2 --slice app-inner")).toEndWith("/sa/slice");
  expect(await identity("--gid 2")).toEndWith("/sa/gid");
  expect(await identity("")).toContain("PermissionDenied");
  expect(await identity("--uid daemon -p PrivateNetwork=yes")).toContain("PermissionDenied");
});

test.skipIf(!isHere)("a client with a bind mount survives an upgrade and a restart", async () => {
  await a.sh(`${RUN} --uid daemon -p StandardOutput=append:/run/watch /srv/spiffe watch`);
  const untilServed = () =>
    eventually("the client receives an SVID", async () =>
      (await a.sh("cat /run/watch")).includes("serial"),
    );
  await untilServed();
  for (const verb of ["reload", "restart"]) {
    await a.sh(`: >/run/watch; systemctl ${verb} ironmesh-agent`);
    await untilServed();
  }
});

test.skipIf(!isHere)("a web server's user can read the exported documents", async () => {
  await a.sh("umask 022; meshctl ca spiffe export /srv/www");
  const read = (path: string) =>
    a.sh(`setpriv --reuid daemon cat /srv/www/${path}`).then(JSON.parse);
  expect(await read(".well-known/openid-configuration")).toMatchObject({
    jwks_uri: "https://id.example.com/spiffe/keys",
  });
  expect(await read("spiffe/keys")).toMatchObject({ keys: [{ use: "sig" }] });
});
