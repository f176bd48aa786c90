// Another CA under the mesh's root claims the mesh's system identities. It even runs a real config
// server with the same trust domain, at the address of ours.
import { describe, expect } from "bun:test";
import { X509Certificate } from "node:crypto";
import { renameSync } from "node:fs";
import { hostIdentity, serverIdentity } from "#agent/api/schema/spiffe.ts";
import { postJson } from "#agent/control/client/server-client.ts";
import { type OwnCertificate, serverTls } from "#agent/control/client/server-tls.ts";
import { isEndorsed, rootOf } from "#agent/io/trust-anchor.ts";
import { findSuccessor } from "#agent/pki/root-succession.ts";
import { verifySigned } from "#agent/pki/server-signature.ts";
import { createCsr } from "#agent/pki/x509.ts";
import { CaFiles } from "#registry/ca/ca-files.ts";
import { Issuer } from "#registry/ca/issuer.ts";
import { skipFileIf } from "#test/support/base/skip-file.ts";
import { lacksOpenssl, opensslCa } from "#test/support/security/openssl-ca.ts";
import { issueBy, readCa } from "#test/support/security/other-issuer.ts";
import { RotatingMesh } from "#test/support/server/rotating-mesh.ts";

const trustDomain = "mesh.local";
const [SERVER, HOST] = [serverIdentity(trustDomain), hostIdentity(trustDomain, "vm1")];
const { afterAll, beforeAll, test } = skipFileIf(lacksOpenssl());
const [mesh, other] = [new RotatingMesh(), new RotatingMesh()];
let root: string;
let sibling: string;
let hostSerial: string;

const trust = () => ({ trustDomain, roots: mesh.registry.trustBundle });
const issuerOf = ({ stateDir }: RotatingMesh) =>
  Issuer.open(trustDomain, { files: new CaFiles(stateDir), nowMs: Date.now });
/** With the mesh's endorsement key, a certificate that is otherwise the same must be accepted. */
const endorsed = () => ({ endorsementKeyPem: mesh.read("server/ca/endorsement-key.pem") });

async function post(path: string, body: object, own?: OwnCertificate): Promise<string> {
  const result = await postJson(new URL(path, mesh.registry.url), body, serverTls(trust(), own));
  return result.ok ? "ok" : JSON.stringify(result.error);
}

beforeAll(async () => {
  root = opensslCa(mesh.directory, undefined);
  sibling = opensslCa(mesh.directory, root);
  await mesh.ca("import", opensslCa(mesh.directory, root));
  await other.ca("import", sibling);
  await mesh.start();
  await mesh.login();
  await mesh.join("vm1");
  const [file] = new Bun.Glob("vm1/identities/*.json").scanSync(mesh.directory);
  hostSerial = new X509Certificate(JSON.parse(mesh.read(file ?? "")).certificates[0]).serialNumber;
}, 60_000);
afterAll(() => Promise.all([mesh.close(), other.close()]));

describe("a server rejects another CA's certificate", () => {
  test("for a config server", async () => {
    const query = async (more: object) =>
      post("/servers/rotation", {}, await issueBy(readCa(sibling), SERVER, more));
    expect(await query({})).toContain("only a config server of this mesh");
    expect(await query(endorsed())).toBe("ok");
  });

  test("for a host, with that host's serial number, whether valid or expired", async () => {
    const body = { csrs: [(await createCsr(HOST)).csrPem] };
    const renew = async (more: object) =>
      post(
        "/v1/certificates",
        body,
        await issueBy(readCa(sibling), HOST, { serial: hostSerial, backdateMs: 0, ...more }),
      );
    expect(await renew({})).toContain("not_endorsed");
    expect(await renew({ lifetimeMs: 0 })).toContain("not_endorsed");
    expect(await renew(endorsed())).toBe("ok");
  });
});

test("another CA's server signs no manifest and no successor of the root", async () => {
  const [own, foreign] = [await issuerOf(mesh), await issuerOf(other)];
  const payload = JSON.stringify({ successorPem: foreign.anchor, isCompromised: false });
  const follow = async (signer: Issuer, rootPem: string) => {
    const retired = [{ rootPem, ...(await signer.signLongLived(payload)) }];
    return findSuccessor({ trustDomain, retired }, [own.caSha256], Date.now());
  };
  expect(await verifySigned(await foreign.signLongLived("{}"), trust(), Date.now())).toEqual({
    ok: false,
    error: "the manifest's signer is not trusted: not_endorsed",
  });
  for (const anchor of [own.anchor, foreign.anchor, own.rootPem, own.anchor + foreign.anchor])
    expect(await follow(foreign, anchor)).toBeUndefined();
  expect(await follow(own, own.anchor)).toBeDefined();
});

test("an endorsement fits no certificate that differs in any signed byte", async () => {
  const { certificates } = await issueBy(readCa(sibling), SERVER, endorsed());
  const [{ raw }, { roots }] = [new X509Certificate(certificates[0] ?? ""), trust()];
  expect([isEndorsed(raw, roots), isEndorsed(raw, roots.map(rootOf))]).toEqual([true, false]);
  for (let at = 4; at < 8 + raw.readUInt16BE(6); at++) {
    expect(isEndorsed(raw.with(at, (raw[at] ?? 0) ^ 1), roots)).toBe(false);
    expect(isEndorsed(raw.subarray(0, at), roots)).toBe(false);
  }
});

test("agents, joins, logins and contexts reject another CA's server at our address", async () => {
  const token = await mesh.token("vm2");
  await mesh.stop();
  await other.start({ listen: { address: "127.0.0.1", port: mesh.registry.port } });
  expect(await post("/v1/roots", {})).toContain("another CA under the mesh's root");
  expect(await mesh.join("vm2", token)).toMatchObject({ error: { code: "wrong_ca" } });
  expect((await mesh.login()).err).toContain("it is not the server you mean");
  expect((await mesh.run("status")).err).toContain("another CA under the mesh's root");
  await other.stop();
  // The same intermediate becomes the mesh's own by an import, and no client needs an update.
  await mesh.ca("import", sibling);
  await mesh.start();
  expect(await post("/v1/roots", {})).toBe("ok");
  expect(await mesh.join("vm2", token)).toMatchObject({ ok: true });
}, 60_000);

test("a new root gets a new endorsement key, which a restart keeps", async () => {
  const before = endorsed();
  await mesh.ca("rotate", "--compromised", "--built-in");
  expect(endorsed()).not.toEqual(before);
  const { caSha256 } = mesh.registry;
  await mesh.start();
  expect(mesh.registry.caSha256).toBe(caSha256);
}, 60_000);

test("a server without its endorsement key does not start", async () => {
  renameSync(`${mesh.stateDir}/ca/endorsement-key.pem`, `${mesh.directory}/moved.pem`);
  await expect(mesh.start()).rejects.toThrow("endorsement-key.pem is missing");
});
