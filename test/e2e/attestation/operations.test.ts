// Join rules on a real config server: clones, limits, upgrades, and restores on both stores.
import {
  afterAll,
  afterEach,
  beforeAll,
  expect,
  setDefaultTimeout,
  setSystemTime,
  spyOn,
  test,
} from "bun:test";
import { cpSync, readFileSync, rmSync } from "node:fs";
import { DatabaseSync } from "node:sqlite";
import type { Evidence } from "#agent/api/messages/attestation.ts";
import { readHostFiles } from "#cli/host/state.ts";
import { CHALLENGE_LIFETIME_MS, VERIFICATIONS } from "#registry/hosts/attestation/join-routes.ts";
import * as peer from "#registry/http/peer.ts";
import { embeddedFile } from "#registry/store/open-embedded.ts";
import { evidenceRequest, sendEvidence, sendTicket } from "#test/support/attestation/join-steps.ts";
import { googleClaims, startMetadata } from "#test/support/attestation/metadata-service.ts";
import { RuleMesh, startServer } from "#test/support/attestation/rule-mesh.ts";
import { issuerKey, type OidcIssuer, startIssuer } from "#test/support/security/oidc-issuer.ts";
import { lacksConsul, TestConsul } from "#test/support/server/consul.ts";

setDefaultTimeout(600_000);
let issuer: OidcIssuer;
let mesh: RuleMesh;

function tokenOf(instance: number, audience: string): Promise<string> {
  issuer.claims = googleClaims(instance);
  return issuer.token("batch", audience);
}
const evidenceOf = async (binding: string): Promise<Evidence> => ({
  method: "gcp",
  token: await tokenOf(1, binding),
});
async function join(instance: number, disk: string, args = ["--name", `web-${instance}`]) {
  using metadata = await startMetadata({ idToken: (audience) => tokenOf(instance, audience) });
  return await mesh.join(disk, args, metadata.env);
}
const setRule = () => mesh.rule("web", `--method gcp --issuer ${issuer.url} --claim project=shop`);
async function start(more: Parameters<typeof startServer>[1] = {}): Promise<void> {
  mesh = await RuleMesh.start(undefined, more);
  await setRule();
}
async function restart(directory: string, more: Parameters<typeof startServer>[1] = {}) {
  mesh.server = await startServer(mesh.path(directory), more);
  await mesh.logIn();
}

beforeAll(async () => {
  issuer = await startIssuer([await issuerKey("login")]);
});
afterEach(() => mesh.close());
afterAll(() => issuer.stop());

test("a clone of a connected host joins as itself on another instance, and is refused with copied evidence", async () => {
  let address = "10.0.0.1";
  using _ = spyOn(peer, "remoteAddressOf").mockImplementation(() => address);
  await start();
  await join(1, "original");
  const files = readHostFiles(mesh.path("original"));
  if (!files?.ok || files.value.own === undefined) throw new Error("the host has not joined");
  await mesh.server.connect("web-1", files.value.own);
  for (const disk of ["image", "copy"]) {
    cpSync(mesh.path("original"), mesh.path(disk), { recursive: true });
    rmSync(mesh.path(`${disk}/host.json`));
  }
  address = "10.0.0.2";
  expect(await join(2, "image")).toContain("web-2 has joined");
  expect(await join(1, "copy", [])).toMatch(
    /web-1 is already a member, connected from 10.0.0.1[\s\S]*is a clone of it[\s\S]*machine reset gcp:/,
  );
});

test("one address gets a bounded number of verifications, and another is unaffected", async () => {
  let address = "10.0.0.1";
  using _ = spyOn(peer, "remoteAddressOf").mockImplementation(() => address);
  await start();
  const { body } = await evidenceRequest(mesh.server, evidenceOf);
  let sent = 0;
  while (sent < 3 * VERIFICATIONS.burst && (await sendEvidence(mesh.server, body)).outcome === "ok")
    sent++;
  expect(sent).toBeWithin(VERIFICATIONS.burst, 3 * VERIFICATIONS.burst);
  address = "10.0.0.2";
  expect((await sendEvidence(mesh.server, body)).outcome).toBe("ok");
});

test("a challenge and its ticket expire", async () => {
  await start();
  const { body, keyPem } = await evidenceRequest(mesh.server, evidenceOf);
  const { ticket } = await sendEvidence(mesh.server, body);
  setSystemTime(Date.now() + CHALLENGE_LIFETIME_MS);
  using _ = { [Symbol.dispose]: () => void setSystemTime() };
  expect((await sendEvidence(mesh.server, body)).outcome).toBe("challenge_expired");
  expect(await sendTicket(mesh.server, ticket, "web-1", keyPem)).toBe("challenge_expired");
});

test("a mesh that the previous release can still open gets no rule until its upgrade is finalized", async () => {
  mesh = await RuleMesh.start();
  await mesh.server.close();
  const database = new DatabaseSync(embeddedFile(mesh.path("server")));
  database.exec("delete from record where table_name = 'requirements'");
  database.close();
  await restart("server");
  await expect(setRule()).rejects.toThrow("meshctl server finalize");
  await mesh.server.operate("POST", "/v1/upgrades/finalize", {});
  await setRule();
});

for (const store of ["SQLite", "Consul"])
  test.skipIf(store === "Consul" && lacksConsul())(
    `a restore on ${store} suspends the rule, and keeps bound and blocked machines`,
    async () => {
      const consul = store === "Consul" ? await TestConsul.start() : undefined;
      await using _ = { [Symbol.asyncDispose]: async () => void (await consul?.stop()) };
      const more = consul
        ? { consul, optionLines: ["registry consul", `consul-address ${consul.url}`] }
        : {};
      await start(more);
      for (const instance of [1, 2]) await join(instance, `disk-${instance}`);
      await mesh.admin("host remove web-1");
      await mesh.admin(`host machine block ${(await mesh.machineOf("web-2")).id}`);
      const local = async (line: string, directory = "restored") => {
        const { exitCode, out, err } = await mesh.admin(
          `server ${line} --state-dir ${mesh.path(directory)}`,
        );
        if (exitCode !== 0) throw new Error(err);
        return out;
      };
      const recipient = (await mesh.admin(`server backup-key ${mesh.path("key")}`)).out;
      await local(`backup ${mesh.path("backup")} --recipient ${recipient}`, "server");
      await mesh.server.close();
      await consul?.wipe();
      await local(`restore ${mesh.path("backup")} --identity ${mesh.path("key")}`);
      await restart("restored", more);
      expect(await join(3, "disk-3")).toContain("the mesh has no join rule");
      const review = await local("review");
      expect(review).toMatch(/rule\/web .*project=shop/);
      await local(`confirm ${/confirm ([0-9a-f]{12})/.exec(review)?.[1]} --reinstate rule/web`);
      expect(await join(1, "user")).toContain("lacks that join's key");
      expect(await join(2, "user")).toContain("has blocked the machine");
      const key = readFileSync(mesh.path("disk-1/identities/join-key.pem"), "utf8");
      rmSync(mesh.path("disk-1/host.json"));
      expect(await join(1, "disk-1")).toContain("web-1 has joined");
      expect(readFileSync(mesh.path("disk-1/identities/join-key.pem"), "utf8")).not.toBe(key);
    },
  );
