// A mesh in which every process has HTTPS_PROXY, and no NO_PROXY. Squid runs on host c, and the
// outside is a server on c's loopback. Agent a runs under Deno.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { exportJWK, generateKeyPair, SignJWT } from "jose";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";
import { headersModule } from "#test/support/plugins/wat.ts";
import { configureSquid, EXTERNAL, PROXY_LOGIN } from "#test/support/security/squid.ts";
import { testCa, testLeaf } from "#test/support/security/test-pki.ts";

const can = await canRun("a forward proxy");
const ORIGIN = `https://${EXTERNAL.allowed}`;
const PROXY = `http://${PROXY_LOGIN}@${ADDRESS.c}:3128`;
const keys = await generateKeyPair("ES256");
let mesh: Mesh;
let squid: Awaited<ReturnType<typeof configureSquid>>;

beforeAll(async () => {
  if (!can) return;
  mesh = await Mesh.up();
  const { directory } = mesh.hosts;
  const companyCa = await testCa();
  squid = await configureSquid({
    directory: `${directory}/squid`,
    address: ADDRESS.c,
    port: 3128,
    tlsPort: 3129,
    companyCa,
  });
  mesh.hosts.spawn("c", squid.command, { uid: UID.outside, log: "squid" });
  const { certificates, keyPem } = await testLeaf(companyCa, [EXTERNAL.allowed]);
  writeFileSync(`${directory}/company.pem`, companyCa.pem);
  writeFileSync(`${directory}/keys`, JSON.stringify({ keys: [await exportJWK(keys.publicKey)] }));
  writeFileSync(`${directory}/module`, await headersModule());
  await mesh.world.run(
    (_, tls, files) => {
      const fs = process.getBuiltinModule("node:fs");
      const { createServer } = process.getBuiltinModule("node:https");
      createServer(tls, ({ url }, response) => response.end(fs.readFileSync(files + url))).listen(
        443,
        "127.0.0.1",
      );
    },
    { cert: certificates.join(""), key: keyPem },
    directory,
  );
  await eventually("Squid listens", squid.isReady);
  const env = {
    HTTPS_PROXY: PROXY,
    http_proxy: PROXY,
    NO_PROXY: "",
    SSL_CERT_FILE: `${directory}/company.pem`,
  };
  await Promise.all([mesh.kill("server"), mesh.kill("a"), mesh.kill("b")]);
  mesh.useDeno("a");
  mesh.startServer(env);
  for (const host of ["a", "b"] as const) {
    mesh.startAgent(host, env);
    await mesh.untilServing(host);
    await eventually(
      "the agent connects",
      async () => (await mesh.status(host))?.server.isConnected,
    );
  }
});
afterAll(() => mesh?.down());

test.skipIf(!can)(
  "an agent fetches keys through the proxy, also for a ServiceEntry's host",
  async () => {
    await mesh.apply(`
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: issuer }
spec: { hosts: [${EXTERNAL.allowed}], resolution: DNS, ports: [{ number: 443, name: tls, protocol: TLS }] }
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: { name: tokens }
spec: { jwtRules: [{ issuer: company, jwksUri: "${ORIGIN}/keys" }] }`);
    const token = await new SignJWT({ iss: "company", sub: "u" })
      .setProtectedHeader({ alg: "ES256" })
      .sign(keys.privateKey);
    const call = () => mesh.curl("-H", `authorization: Bearer ${token}`, "http://web/");
    await eventually("the token is accepted", async () => (await call()).code === "200");
    await eventually("Squid logs the agent", () =>
      squid.accessLog().includes(`${ADDRESS.b} TCP_TUNNEL/200`),
    );
  },
);

test.skipIf(!can)("the server fetches a plug-in through the proxy", async () => {
  await mesh.apply(`
apiVersion: extensions.istio.io/v1alpha1
kind: WasmPlugin
metadata: { name: headers }
spec: { url: "${ORIGIN}/module" }`);
  await eventually("Squid logs the server", () =>
    squid.accessLog().includes(`${ADDRESS.c} TCP_TUNNEL/200`),
  );
});

test.skipIf(!can)("the server fetches a pipeline's keys through the proxy", async () => {
  const { directory } = mesh.hosts;
  mkdirSync(`${directory}/.well-known`);
  const discovery = JSON.stringify({ issuer: ORIGIN, jwks_uri: `${ORIGIN}/keys` });
  writeFileSync(`${directory}/.well-known/openid-configuration`, discovery);
  const binding = `shop --issuer ${ORIGIN} --audience mesh --claim sub=shop --role read`;
  await mesh.meshctl("auth", "pipeline", "set", ...binding.split(" "));
  const token = await new SignJWT({ iss: ORIGIN, aud: "mesh", sub: "shop" })
    .setProtectedHeader({ alg: "ES256" })
    .setIssuedAt()
    .setExpirationTime("5m")
    .sign(keys.privateKey);
  writeFileSync(`${directory}/token`, token, { mode: 0o600 });
  const caSha256 = readFileSync(`${mesh.stateOf("server")}/ca-sha256`, "utf8").trim();
  const login = `auth login https://${ADDRESS.c}:15010 --ca-sha256 ${caSha256} --context job --pipeline shop`;
  expect(await mesh.meshctl(...login.split(" "), "--token-file", `${directory}/token`)).toContain(
    "as ci:shop",
  );
});

test.skipIf(!can)("agents reach the server directly, and no log has the password", async () => {
  for (const host of ["a", "b"] as const) {
    const { length } = mesh.log(`agent-${host}`);
    await mesh.renew(host);
    await eventually("it renews", () =>
      mesh.log(`agent-${host}`).includes("certificate issued", length),
    );
  }
  const { stdout } = await mesh.hosts.run("c", ["ss", "-Htn", "dport", "15010"], { uid: 0 });
  expect(stdout + squid.accessLog()).not.toContain(":15010");
  for (const name of ["server", "agent-a", "agent-b"])
    expect(mesh.log(name)).not.toContain("s3cret");
});

test.skipIf(!can)("the CLI reaches the server by whichever route works", async () => {
  const state = mesh.stateOf("server");
  const pin = readFileSync(`${state}/ca-sha256`, "utf8").trim();
  const args = `auth login https://${ADDRESS.c} --ca-sha256 ${pin} --token-file ${state}/operator-token`;
  const builds = [mesh.executable ?? "", `${mesh.hosts.publicDir.directory}/meshctl-deno`];
  const expectLogins = async (HTTPS_PROXY: string) => {
    const as = { uid: 0, env: { HTTPS_PROXY, IRONMESH_CONFIG: `${mesh.hosts.directory}/office` } };
    for (const meshctl of builds)
      expect(await mesh.hosts.run("a", [meshctl, ...args.split(" ")], as)).toMatchObject({
        code: 0,
      });
  };
  await expectLogins(`${ADDRESS.c}:1`);
  const rules =
    "table inet office { chain out { type filter hook output priority 0; tcp dport 15010 drop; }; }";
  expect(await mesh.hosts.run("a", ["nft", rules], { uid: 0 })).toMatchObject({ code: 0 });
  await expectLogins(PROXY);
  await eventually("Squid logs the tunnel", () => squid.accessLog().includes(":15010"));
});
