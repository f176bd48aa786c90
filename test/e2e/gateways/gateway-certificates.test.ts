// Tests certificates that the config server distributes to a gateway. Host a is the gateway, b runs
// the app, and c runs the server and the clients.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import type { ChildProcess } from "node:child_process";
import { X509Certificate } from "node:crypto";
import { once } from "node:events";
import { mkdirSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import { GIVEN_CREDENTIALS } from "#agent/control/identity/gateway-secrets.ts";
import type { ClientsJob, ClientsOutcome } from "#test/e2e/programs/https-clients.ts";
import { curlGateway, GATEWAY_WORKLOAD, gatewayMesh } from "#test/e2e/support/gateway-mesh.ts";
import type { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { RESOURCES } from "#test/e2e/support/resources.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";
import { type TestCa, testCa, testLeaf } from "#test/support/security/test-pki.ts";

const can = await canRun("gateway certificates");
const HOST = "shop.example.com";
const GATEWAY = `${GATEWAY_WORKLOAD}apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: public }
spec:
  selector: { istio: ingressgateway }
  servers:
    - port: { number: 80, name: http, protocol: HTTP }
      hosts: [${HOST}]
      tls: { httpsRedirect: true }
    - port: { number: 443, name: https, protocol: HTTPS }
      hosts: [${HOST}]
      tls: { mode: SIMPLE, credentialName: shop }
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: shop }
spec:
  hosts: [${HOST}]
  gateways: [public]
  http: [{ route: [{ destination: { host: web, port: { number: 80 } } }] }]
`;
const LOG = `
apiVersion: ironmesh.dev/v1
kind: MeshConfig
metadata: { name: mesh, namespace: istio-system }
spec: { accessLogFile: /dev/stdout, accessLogFormat: "tls %DOWNSTREAM_TLS_VERSION% %DOWNSTREAM_TLS_CIPHER% %PATH%" }
`;
let mesh: Mesh;
let authority: TestCa;
let acmeServer: ChildProcess | undefined;

beforeAll(async () => {
  if (!can) return;
  mesh = await gatewayMesh();
  authority = await testCa();
  await mesh.apply(`${RESOURCES}---${GATEWAY}`);
});
afterAll(() => mesh?.down());

/** Uploads a new certificate to the config server and returns its SHA-256 fingerprint. */
async function renew(): Promise<string> {
  const { certificates, keyPem } = await testLeaf(authority, [HOST]);
  const [cert, key] = ["cert", "key"].map((name) => `${mesh.hosts.directory}/${name}.pem`);
  writeFileSync(`${cert}`, [authority.pem, ...certificates, ...certificates].join("\n")); // out of order
  writeFileSync(`${key}`, keyPem);
  await mesh.meshctl(
    "resource",
    "secret",
    "create",
    "shop",
    "--cert",
    `${cert}`,
    "--key",
    `${key}`,
  );
  return new X509Certificate(certificates[0] ?? "").fingerprint256;
}

/** The certificate that the gateway presents to a new connection, or undefined if there is none. */
async function presented(): Promise<X509Certificate | undefined> {
  const only = ["-k", "-o", "/dev/null", "-w", "%{certs}"];
  const stdout = await curlGateway(mesh, `https://${HOST}/`, ...only);
  const [pem] = /-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/.exec(stdout) ?? [];
  return pem === undefined ? undefined : new X509Certificate(pem);
}
const untilPresented = (certificate: string) =>
  eventually(
    "the gateway presents the certificate",
    async () => (await presented())?.fingerprint256 === certificate,
  );

/**
 * Rotates the certificate under continuous load, and expects no lost request or connection.
 * `replace` resolves to the SHA-256 fingerprint of the next certificate.
 */
async function expectNothingLost(
  first: string,
  replace: () => Promise<string>,
  times: number,
  roots = authority.pem,
): Promise<void> {
  const source = new URL("../programs/https-clients.ts", import.meta.url).pathname;
  const job: ClientsJob = {
    address: ADDRESS.a,
    host: HOST,
    path: "/status/201",
    authority: roots,
  };
  const command = ["node", await mesh.hosts.nodeProgram(source), JSON.stringify(job)];
  const log = `clients-${++runs}`;
  const clients = mesh.hosts.spawn("c", command, { uid: UID.outside, log });
  await eventually("clients get responses", () => mesh.log(log).includes("begun"));
  const given = [first];
  for (let i = 0; i < times; i++) {
    const next = await replace();
    given.push(next);
    await eventually("clients receive the new certificate", () =>
      mesh.log(log).includes(`shown ${next}`),
    );
  }
  const ended = new Promise((resolve) => clients.once("exit", resolve));
  clients.kill("SIGTERM");
  await ended;
  const outcome = JSON.parse(mesh.log(log).split("\n").at(-1) ?? "");
  const { succeeded, lost, certificates } = outcome as ClientsOutcome;
  expect(lost).toEqual([]);
  expect(succeeded).toBeGreaterThan(given.length);
  expect(certificates).toEqual(expect.arrayContaining(given));
}
let runs = 0;

describe.skipIf(!can)("gateway certificate rotation", () => {
  test("rotation by `meshctl resource secret` loses no request", async () => {
    const first = await renew();
    await untilPresented(first);
    await expectNothingLost(first, renew, 3);
  });

  test("the access log has the TLS version and cipher of each client", async () => {
    await mesh.apply(LOG);
    const cipher = "ECDHE-ECDSA-AES256-GCM-SHA384";
    for (const protocol of ["--http1.1", "--http2"])
      await eventually("the request is logged", async () => {
        const options = ["-k", protocol, "--tls-max", "1.2", "--ciphers", cipher];
        await curlGateway(mesh, `https://${HOST}/${protocol}`, ...options);
        return mesh.log("agent-a").includes(`tls TLSv1.2 ${cipher} /${protocol}\n`);
      });
  });

  test("replacing the certificate and key files one after the other loses no request", async () => {
    const credentialDir = `${mesh.stateOf("agent-a")}/credentials/shop`;
    mkdirSync(credentialDir, { recursive: true });
    const replace = async (): Promise<string> => {
      const { certificates, keyPem } = await testLeaf(authority, [HOST]);
      writeFileSync(`${credentialDir}/tls.crt`, [authority.pem, ...certificates].join("\n")); // reversed
      await Bun.sleep(1_500); // connections arrive while the key is still the old one
      writeFileSync(`${credentialDir}/tls.key`, keyPem);
      return new X509Certificate(certificates[0] ?? "").fingerprint256;
    };
    const first = await replace();
    await untilPresented(first);
    await expectNothingLost(first, replace, 2);
    renameSync(credentialDir, `${credentialDir}.old`); // the config server's certificate applies again
  });

  test("a certificate is served without the config server, also after an agent restart", async () => {
    const certificate = await renew();
    await untilPresented(certificate);
    // The agent uses a certificate before it is on disk (ADR 95).
    const stored = `${mesh.stateOf("agent-a")}/${GIVEN_CREDENTIALS}/shop/tls.pem`;
    await eventually(
      "the certificate is stored",
      () => new X509Certificate(readFileSync(stored)).fingerprint256 === certificate,
    );
    await mesh.kill("server");
    await mesh.kill("a");
    mesh.startAgent("a");
    await mesh.untilServing("a");
    await untilPresented(certificate);
  });
});

/**
 * Starts the ACME server Pebble on host c, resolving names through the test's resolver. Returns its
 * directory URL. It replaces a running one, whose accounts are then lost.
 */
async function startPebble(lifetimeSeconds = 86_400): Promise<string> {
  if (acmeServer?.kill()) await once(acmeServer, "exit");
  const files = mesh.hosts.directory;
  const own = await testLeaf(authority, [ADDRESS.c]);
  writeFileSync(`${files}/pebble.crt`, own.certificates.join(""));
  writeFileSync(`${files}/pebble.key`, own.keyPem);
  writeFileSync(`${files}/authority.pem`, authority.pem);
  const pebble = {
    listenAddress: `${ADDRESS.c}:14000`,
    managementListenAddress: `${ADDRESS.c}:15000`,
    certificate: `${files}/pebble.crt`,
    privateKey: `${files}/pebble.key`,
    httpPort: 80,
    tlsPort: 443,
    certificateValidityPeriod: lifetimeSeconds,
  };
  writeFileSync(`${files}/pebble.json`, JSON.stringify({ pebble }));
  const command = ["pebble", "-config", `${files}/pebble.json`, "-dnsserver", `${ADDRESS.c}:53`];
  const env = { PEBBLE_VA_NOSLEEP: "1" };
  writeFileSync(`${files}/pebble.log`, "");
  acmeServer = mesh.hosts.spawn("c", command, { uid: UID.outside, env, log: "pebble" });
  await eventually("Pebble listens", () => mesh.log("pebble").includes("ACME directory available"));
  await mesh.world.run(
    (kit, host, address) => void kit.names.set(host, { addresses: [address], ttl: 1 }),
    HOST,
    ADDRESS.a,
  );
  return `https://${ADDRESS.c}:14000/dir`;
}

test.skipIf(!can)(
  "a certificate is ordered by ACME, for the hosts of the Gateway, once an operator agrees to the terms",
  async () => {
    await mesh.kill("server");
    mesh.startServer(); // the previous test may have stopped it
    await eventually("the config server responds", () =>
      mesh.meshctl("resource", "secret", "list").then(
        () => true,
        () => false,
      ),
    );
    const directory = await startPebble();
    const order = ["resource", "secret", "order", "shop", "--acme-server", directory];
    const known = [...order, "--acme-ca", `${mesh.hosts.directory}/authority.pem`];
    const refused = await mesh.meshctl(...known).catch(String);
    expect(refused).toContain("terms of service");
    const got = await mesh.meshctl(...known, "--agree-to-terms");
    expect(got).toContain(`has a certificate for ${HOST}`);
    await eventually("the gateway presents the ACME certificate", async () =>
      (await presented())?.issuer.includes("Pebble Intermediate"),
    );
    expect(await mesh.meshctl("resource", "secret", "list")).toMatch(
      /^shop +shop\.example\.com +Pebble/m,
    );
    const { stdout: root } = await mesh.hosts.run(
      "c",
      ["curl", "-sk", `https://${ADDRESS.c}:15000/roots/0`],
      { uid: UID.outside },
    );
    const again = async (): Promise<string> => {
      const before = (await presented())?.fingerprint256;
      await mesh.meshctl(...known, "--agree-to-terms");
      let now: string | undefined;
      await eventually("the gateway presents the renewed certificate", async () => {
        now = (await presented())?.fingerprint256;
        return now !== undefined && now !== before;
      });
      return now ?? "";
    };
    const first = (await presented())?.fingerprint256 ?? "";
    await expectNothingLost(first, again, 2, root);
    expect(await mesh.meshctl("status", "-o", "json")).not.toContain("secret_expiring");
    await startPebble(30);
    await again();
    acmeServer?.kill();
    expect(await mesh.meshctl("status")).toContain("a certificate of secret shop");
    const isOverdue = async () => (await mesh.operate("status")).stderr.includes("ACME is overdue");
    await eventually("status reports the missed renewal", isOverdue, 60_000);
  },
);
