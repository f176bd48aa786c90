// Tests `meshctl ca rotate` against a real server and the control side of real agents.
// test/e2e/security/root-rotation.test.ts adds traffic, crashes and Consul.
import { afterEach, beforeEach, expect, test } from "bun:test";
import { cpSync, renameSync, writeFileSync } from "node:fs";
import { ROTATION_PATH } from "#agent/api/operator/rotation.ts";
import { SPIFFE_PATHS } from "#agent/api/security/svid.ts";
import type { SelfResponse } from "#agent/api/session/session.ts";
import { joinKeyText } from "#agent/api/session/trust.ts";
import { BACKDATE_MS } from "#agent/base/clock.ts";
import type { IssuedIdentity } from "#agent/control/identity/identity-files.ts";
import { rootOf } from "#agent/io/trust-anchor.ts";
import { sha256OfCertificate } from "#agent/pki/pem.ts";
import { fetchUnverifiedRoots, findSuccessor } from "#agent/pki/root-succession.ts";
import { openSigningKey, signText } from "#agent/pki/signature.ts";
import { readCertificate } from "#agent/pki/verify-chain.ts";
import { createCsr, issueCertificate, readCsr } from "#agent/pki/x509.ts";
import { localAccess } from "#cli/client/contexts.ts";
import { CaFiles } from "#registry/ca/ca-files.ts";
import { stateFilesIn } from "#test/support/base/state-files.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import { lacksOpenssl, opensslCa } from "#test/support/security/openssl-ca.ts";
import { apiRequest, TestAgent } from "#test/support/server/config-server-client.ts";
import { RotatingMesh } from "#test/support/server/rotating-mesh.ts";

const OK = { exitCode: 0 };
let mesh: RotatingMesh;
let startedMs: number;
beforeEach(async () => {
  startedMs = Date.now();
  mesh = new RotatingMesh();
  await mesh.start();
  await mesh.login();
});
afterEach(() => mesh.close());

const rotate = (...words: string[]) => mesh.ca("rotate", ...words);
const until = (text: string) =>
  eventually(text, async () => (await rotate("--status")).out.includes(text), 30_000);
const untilStored = () =>
  eventually(
    "the CA is stored",
    () => new CaFiles(mesh.stateDir).readCaSha256() === mesh.registry.caSha256,
  );

async function rotateWithout(host: string): Promise<void> {
  const watched = rotate();
  await until("distribute");
  await rotate("--skip", host);
  expect(await watched).toMatchObject({
    ...OK,
    out: expect.stringContaining(`lagging: ${host} (not connected)`),
  });
}

/** A copy of the host's certificate for another key, as a thief of the CA can make it. */
async function forge(host: string, notAfterMs = Date.now() + 600_000) {
  const { identity, certificates, notBeforeMs }: IssuedIdentity = JSON.parse(
    mesh.read(`${host}/identities/ironmesh-system@host.${host}.json`),
  );
  const { csrPem, keyPem: key } = await createCsr(identity);
  const [csr, ca] = [await readCsr(csrPem), new CaFiles(mesh.stateDir).readIntermediate()];
  if (!csr.ok || ca === undefined) throw new Error("no CA");
  const [nowMs, serial] = [
    notBeforeMs + BACKDATE_MS,
    readCertificate(certificates[0] ?? "")?.serial,
  ];
  const leaf = await issueCertificate(ca, {
    ...csr.value,
    endorsementKeyPem: new CaFiles(mesh.stateDir).readEndorsementKey(),
    serial,
    nowMs,
    lifetimeMs: notAfterMs - nowMs,
  });
  const credentials = { cert: leaf + ca.certificatePem, key };
  const renew = async (signingKey = key, signedCsr = csrPem) => {
    const joinKeySignature = await signText(
      await openSigningKey(signingKey),
      joinKeyText(sha256OfCertificate(leaf), [signedCsr]),
    );
    return (
      await apiRequest(
        mesh.registry,
        "POST",
        "/v1/certificates",
        { csrs: [csrPem], joinKeySignature },
        { host: credentials },
      )
    ).status;
  };
  return { credentials, renew };
}

test("a host, a join token and a login from before two rotations still work", async () => {
  const [first, token] = [mesh.registry.caSha256, await mesh.token("late")];
  await mesh.join("off");
  await rotateWithout("off");
  await rotateWithout("off");
  await mesh.start();
  expect(mesh.read("server/ca-sha256")).not.toContain(first);
  const agent = await mesh.startAgent("off");
  await until("1 of 1 hosts");
  expect(agent.trust.roots).toEqual(mesh.registry.trustBundle);
  expect(await mesh.join("late", token)).toMatchObject({ ok: true });
  const { out } = await mesh.run("auth", "audit");
  for (const step of ["phase distribute", "skip off", "phase renew", "phase retire", "completed"])
    expect(out).toContain(`rotate root CA: ${step}`);
  expect(mesh.read("contexts")).toContain(JSON.stringify(mesh.registry.trustBundle[0]));
  expect(await mesh.login(first)).toMatchObject(OK);

  const { retired = [] } = (await fetchUnverifiedRoots(new URL(mesh.registry.url))) ?? {};
  const [one, two] = retired;
  if (one === undefined || two === undefined) throw new Error("no succession");
  const afterExpiryMs = Date.now() + 400 * 86_400_000;
  const followLate = (lastContactMs?: number) =>
    findSuccessor({ trustDomain: "mesh.local", retired }, [first], afterExpiryMs, lastContactMs);
  expect([await followLate(), (await followLate(Date.now()))?.successorPem]).toEqual([
    undefined,
    mesh.registry.trustBundle[0],
  ]);
  for (const forged of [two, { ...two, rootPem: one.rootPem }, { ...one, payload: two.payload }])
    expect(
      await findSuccessor({ trustDomain: "mesh.local", retired: [forged] }, [first], Date.now()),
    ).toBeUndefined();
});

test("a rotation waits for a host's disk, warns when it is stuck, and can be aborted", async () => {
  const before = mesh.registry.trustBundle;
  await mesh.join("full");
  const files = stateFilesIn(`${mesh.directory}/full`);
  const agent = await mesh.startAgent("full", files);
  await files.pause();
  const watched = rotate();
  await eventually("the host uses both roots", () => agent.trust.roots.length === 2);
  const host = (await forge("full")).credentials;
  mesh.aheadMs = 3_600_000;
  const self = await apiRequest<SelfResponse>(mesh.registry, "GET", "/v1/self", undefined, {
    host,
  });
  mesh.aheadMs = 0;
  expect(self.body.caWarnings?.[0]?.message).toContain("in phase distribute since");
  expect((await rotate()).err).toContain("already running");
  expect((await rotate("--status")).out).toMatch(/^distribute.*lagging: full\n/);
  const aborted = rotate("--abort");
  await until("withdraw");
  files.resume();
  expect(await aborted).toMatchObject(OK);
  expect((await watched).err).toContain("aborted");
  expect([agent.trust.roots, mesh.registry.trustBundle]).toEqual([before, before]);
});

test("after --compromised, only the join key renews a certificate of the old root", async () => {
  const token = await mesh.token("late");
  await mesh.join("a");
  // The grace counts the server's uptime in whole minutes, but all time before its first start.
  const [thief, expired] = [await forge("a"), await forge("a", startedMs - 2_000)];
  const joinKey = mesh.read("a/identities/join-key.pem");
  expect(await thief.renew()).toBe(200);
  const session = new TestAgent(mesh.registry, thief.credentials);
  await session.opened();
  session.hello("a");
  expect((await rotate("--compromised")).err).toMatch(
    /meshctl server rotate-secret.*take a new backup/s,
  );
  await eventually("the thief's session ends", () => session.closed !== undefined);
  await mesh.start({ returnGraceMs: 1_000 });
  expect(await expired.renew(joinKey)).toBe(401);
  await mesh.start();
  expect([
    await thief.renew(),
    await expired.renew(),
    await thief.renew(joinKey, "another CSR"),
  ]).toEqual([401, 401, 401]);
  expect([await expired.renew(joinKey), await thief.renew(joinKey)]).toEqual([200, 200]);
  expect(await mesh.join("late", token)).toMatchObject({
    error: { message: expect.stringContaining("compromise") },
  });
  expect((await mesh.run("status")).err).toMatch(/compromised root.*meshctl auth login/s);
  expect(await mesh.login()).toMatchObject(OK);
  expect((await mesh.run("host", "token", "list")).out).not.toContain("late");
});

test("--compromised replaces the JWT-SVID key, and a removed host stays out", async () => {
  const keyIds = async () => {
    const { body } = await apiRequest<{ keys: { kid?: string }[] }>(
      mesh.registry,
      "GET",
      SPIFFE_PATHS.bundle,
    );
    return body.keys.flatMap(({ kid }) => kid ?? []);
  };
  await mesh.join("a");
  const [before, removed] = [await keyIds(), await forge("a")];
  expect(await mesh.run("host", "remove", "a")).toMatchObject(OK);
  await rotate("--compromised");
  expect((await keyIds()).map((id) => before.includes(id))).toEqual([false]);
  expect(await removed.renew(mesh.read("a/identities/join-key.pem"))).toBe(401);
});

test("--compromised ends the credentials on a stolen disk, and those that they created", async () => {
  const stolen = [mesh.read("server/operator-token").trim(), localAccess(mesh.stateDir).token];
  const statuses = () =>
    Promise.all(
      stolen.map(
        async (operator) =>
          (await apiRequest(mesh.registry, "GET", "/v1/operators", undefined, { operator })).status,
      ),
    );
  expect(await mesh.run("auth", "operator", "create", "thief", "--role", "admin")).toMatchObject(
    OK,
  );
  expect(await statuses()).toEqual([200, 200]);
  await rotate("--compromised");
  await until("no rotation");
  expect(await statuses()).toEqual([401, 401]);
  expect(await mesh.login()).toMatchObject(OK);
  expect((await mesh.run("auth", "operator", "list")).out).not.toContain("thief");
});

test("a server that adopts the new CA a year later renews its intermediate first", async () => {
  const [ca, old] = [`${mesh.stateDir}/ca`, `${mesh.directory}/old-ca`];
  cpSync(ca, old, { recursive: true });
  await rotate();
  await untilStored();
  await mesh.stop();
  cpSync(old, ca, { recursive: true });
  mesh.aheadMs = 400 * 86_400_000;
  await mesh.start();
  const files = new CaFiles(mesh.stateDir);
  expect(files.readCaSha256()).toBe(mesh.registry.caSha256);
  expect(
    readCertificate(files.readIntermediate()?.certificatePem ?? "")?.notAfterMs,
  ).toBeGreaterThan(Date.now() + mesh.aheadMs);
});

test("a paused rotation waits for --resume, and an admin's token cannot steer it", async () => {
  const root = `${(await rotate("--pause")).out}\n`;
  expect(mesh.registry.trustBundle.map(rootOf)[1]).toBe(root);
  const operator = mesh.read("server/operator-token").trim();
  expect(
    (await apiRequest(mesh.registry, "POST", ROTATION_PATH, { action: "abort" }, { operator }))
      .status,
  ).toBe(403);
  await mesh.start();
  await until("paused");
  expect(await rotate("--resume")).toMatchObject(OK);
  expect(mesh.registry.trustBundle.map(rootOf)).toEqual([root]);
});

test.skipIf(lacksOpenssl())(
  "an offline root key stays offline, and a signed CSR becomes the new CA",
  async () => {
    const [old, next] = [`${mesh.directory}/old.pem`, `${mesh.directory}/next.pem`];
    await rotate();
    await untilStored();
    await mesh.ca("move-root-key", old);
    expect((await rotate()).err).toContain("--root-key-out");
    expect((await rotate("--root-key-out", old)).err).toContain("choose a new file");
    expect(await rotate("--root-key-out", next)).toMatchObject(OK);
    await untilStored();
    expect(mesh.read("server/ca/root-private.pem")).not.toContain("PRIVATE");
    expect((await mesh.run("auth", "audit")).out).toContain("remove the root key from the store");
    expect(await mesh.ca("renew", "--root-key", next)).toMatchObject(OK);

    const root = opensslCa(mesh.directory);
    const cacerts = opensslCa(mesh.directory, root, { csr: (await mesh.ca("csr")).out });
    expect((await rotate("--cacerts", root)).err).toContain("self-signed");
    expect(await rotate("--cacerts", cacerts)).toMatchObject(OK);
    await untilStored();
    expect((await mesh.ca("import", cacerts)).out).toStartWith("unchanged"); // as Ansible runs it
    expect((await rotate("--cacerts", opensslCa(mesh.directory, root))).err).toContain(
      "give a new root",
    );
  },
);

test("a server starts after a crash between the two files of its new CA", async () => {
  const [path, old] = [
    `${mesh.stateDir}/ca/intermediate.pem`,
    mesh.read("server/ca/intermediate.pem"),
  ];
  await rotate("--compromised");
  await untilStored();
  await mesh.start();
  renameSync(path, `${path}.next`);
  writeFileSync(path, old);
  await mesh.start();
  expect(await mesh.login()).toMatchObject(OK);
});

test("a rotation aborts before its new chain expires", async () => {
  const old = mesh.registry.caSha256;
  expect(await rotate("--pause")).toMatchObject(OK);
  mesh.aheadMs = 364.5 * 86_400_000;
  await mesh.start(); // renews only the old root's intermediate
  await eventually("the new root is withdrawn", () => mesh.registry.trustBundle.length === 1);
  expect(mesh.registry.caSha256).toBe(old);
});

test("with the Workload API, clients of the bundle get time to fetch the new root", async () => {
  const file = `${mesh.directory}/app.yaml`;
  writeFileSync(
    file,
    `{ apiVersion: ironmesh.dev/v1, kind: Workload, metadata: { name: app },
      spec: { hosts: [a], serviceAccount: app, process: { uid: 1234 }, workloadApi: JWT } }`,
  );
  expect(await mesh.run("apply", "-f", file)).toMatchObject(OK);
  const watched = rotate();
  await until("SPIFFE bundle");
  await Bun.sleep(300);
  expect((await rotate("--status")).out).toContain("distribute");
  mesh.aheadMs = 180_000;
  expect(await watched).toMatchObject(OK);
});

test("a step that cuts off a cluster is rejected, and one that can needs a confirmation", async () => {
  const file = `${mesh.directory}/cluster.yaml`;
  writeFileSync(
    file,
    `{ apiVersion: ironmesh.dev/v1, kind: KubernetesCluster, metadata: { name: prod, namespace: istio-system },
      spec: { trustedNamespaces: [shop], discovery: { cidrs: [10.244.0.0/16], namespaces: [shop] } } }`,
  );
  await mesh.run("apply", "-f", file);
  expect((await rotate("--yes")).err).toMatch(/nothing was changed: cluster prod.*add --pause/s);
  expect(mesh.registry.trustBundle).toHaveLength(1);
  expect(await rotate("--pause")).toMatchObject(OK);
  expect((await rotate("--resume", "--yes")).err).toMatch(
    /nothing was changed.*no token.*--skip-check/s,
  );
  for (const step of [["--resume", "--skip-check"], ["--abort"]])
    expect((await rotate(...step)).err).toMatch(/cluster prod is cut off.*nothing was changed/s);
  expect(await rotate("--resume", "--skip-check", "--yes")).toMatchObject(OK);
});
