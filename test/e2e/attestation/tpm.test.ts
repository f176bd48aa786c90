// Machines join with the real swtpm and tpm2-tools, over Unix sockets.
import { expect } from "bun:test";
import { type ChildProcess, execFileSync, spawn } from "node:child_process";
import { existsSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import type { Evidence } from "#agent/api/messages/attestation.ts";
import { tpmActivation } from "#agent/control/identity/attestation/local-evidence.ts";
import { readPem, writePem } from "#agent/pki/pem.ts";
import { makeCredential, type TpmChallenge } from "#registry/hosts/attestation/tpm-credential.ts";
import { EvidenceVerifier } from "#registry/hosts/attestation/verifier.ts";
import { expectMutantsRejected, inBase64 } from "#test/support/attestation/mutations.ts";
import { RuleMesh } from "#test/support/attestation/rule-mesh.ts";
import { isSkipped, needsProgram } from "#test/support/base/skip.ts";
import { skipFileIf } from "#test/support/base/skip-file.ts";
import { eventually } from "#test/support/hosts/hosts.ts";

const { afterAll, beforeAll, test } = skipFileIf(
  isSkipped("joins by TPM", needsProgram("swtpm", "swtpm_setup", "tpm2_createek", "openssl")),
);
const children: ChildProcess[] = [];
let mesh: RuleMesh;

const envOf = (tpm: string) => ({ TPM2TOOLS_TCTI: `swtpm:path=${mesh.path(`${tpm}.sock`)}` });
const sh = (line: string, tpm = ""): string =>
  execFileSync("sh", ["-c", line], {
    cwd: mesh.directory,
    env: { ...process.env, ...envOf(tpm) },
    stdio: "pipe",
    encoding: "utf8",
  }).trim();
const join = (tpm: string, disk = tpm) => mesh.join(disk, ["--name", `metal-${tpm}`], envOf(tpm));

async function startTpm(name: string, setup: string): Promise<void> {
  const [state, socket] = [mesh.path(`${name}.state`), mesh.path(`${name}.sock`)];
  mkdirSync(state);
  sh(`swtpm_setup --tpm2 --config setup.conf --tpmstate ${state} ${setup}`);
  const args = `socket --tpm2 --tpmstate dir=${state} --flags not-need-init,startup-clear --server type=unixio,path=${socket} --ctrl type=unixio,path=${socket}.ctrl`;
  children.push(spawn("swtpm", args.split(" "), { stdio: "ignore" }));
  await eventually(
    "the TPM listens",
    async () => existsSync(socket) && existsSync(`${socket}.ctrl`),
  );
}

/** The commands of the docs. */
const keyOf = (tpm: string): string =>
  sh(
    "tpm2_createek -G rsa -c ek.ctx -f der -u ek.der && tpm2_flushcontext -t && sha256sum ek.der",
    tpm,
  ).slice(0, 64);
const serialOf = (tpm: string): string =>
  sh("tpm2_nvread 0x01c00002 | openssl x509 -inform der -noout -serial", tpm)
    .slice("serial=".length)
    .toLowerCase();

beforeAll(async () => {
  mesh = await RuleMesh.start();
  const vendor = mesh.path("vendor");
  mkdirSync(vendor);
  writeFileSync(
    mesh.path("localca.conf"),
    `statedir = ${vendor}\nsigningkey = ${vendor}/key.pem\nissuercert = ${vendor}/issuer.pem\ncertserial = ${vendor}/serial\n`,
  );
  writeFileSync(
    mesh.path("setup.conf"),
    `create_certs_tool = ${sh("command -v swtpm_localca")}\ncreate_certs_tool_config = ${mesh.path("localca.conf")}\ncreate_certs_tool_options = /dev/null\n`,
  );
  await startTpm("plain", "");
  for (const name of ["ours", "theirs"]) await startTpm(name, "--create-ek-cert");
  sh("cat vendor/swtpm-localca-rootca-cert.pem vendor/issuer.pem >vendor.pem");
});
afterAll(async () => {
  for (const child of children) child.kill();
  await mesh.close();
});

test("a TPM without a certificate joins once its key is listed, and a rebuilt machine after a reset", async () => {
  await mesh.rule("metal", `--method tpm --claim key=${"0".repeat(64)}`);
  const key = keyOf("plain");
  expect(await join("plain")).toContain(`no rule admits the evidence tpm key=${key}`);
  await mesh.rule("metal", `--method tpm --claim key=${key}`);
  expect(await join("plain")).toContain("metal-plain has joined");
  const reset = /meshctl (host machine reset tpm:\w+)/.exec(await join("plain", "new-disk"))?.[1];
  expect(reset).toBe(`host machine reset tpm:${key.slice(0, 32)}`);
  await mesh.admin(reset ?? "");
  expect(await join("plain", "new-disk")).toContain("metal-plain has joined");
  expect(sh("tpm2_getcap handles-transient; tpm2_getcap handles-saved-session", "plain")).toBe("");
});

test("a vendor's CA admits only the listed serial numbers", async () => {
  const vendor = `--method tpm --ca-file ${mesh.path("vendor.pem")}`;
  expect(await mesh.rule("metal", vendor).catch(String)).toContain(
    "would admit other people's machines",
  );
  await mesh.rule("metal", `${vendor} --claim serial=${serialOf("ours")}`);
  expect(await join("ours")).toContain("metal-ours has joined");
  expect(await join("theirs")).toContain(`serial=${serialOf("theirs")}`);
  expect(await join("plain", "third-disk")).toContain("the TPM has no endorsement certificate");
});

/** `endorsementKey` replaces the TPM's own. */
async function activate(name: string, endorsementKey?: string) {
  let tpm: TpmChallenge | undefined;
  const evidence = await tpmActivation(envOf(name), async (request) => {
    const made =
      request && (await makeCredential({ ...request, ...(endorsementKey && { endorsementKey }) }));
    tpm = made?.tpm;
    return { binding: "bound", credential: made?.credential ?? "" };
  });
  return { evidence: evidence as Extract<Evidence, { method: "tpm" }>, tpm };
}

test("another TPM's key or certificate proves nothing, and no mutant does", async () => {
  const [ours, theirs] = [await activate("ours"), await activate("theirs")];
  expect(await activate("theirs", ours.tpm?.endorsementKey).catch(String)).toContain(
    "tpm2_activatecredential",
  );
  const rule = {
    name: "metal",
    method: "tpm",
    ca: readFileSync(mesh.path("vendor.pem"), "utf8"),
    claims: {},
  } as const;
  const { certificate = "", mac } = ours.evidence;
  const context = { binding: "bound", nowMs: Date.now(), stsUrl: "", tpm: theirs.tpm };
  const verifier = new EvidenceVerifier({ nowMs: Date.now, wallMs: Date.now });
  expect(await verifier.admit({ ...theirs.evidence, certificate }, [rule], context)).toMatchObject({
    error: { message: "the endorsement certificate is another TPM's" },
  });
  const der = Buffer.from(readPem(certificate, "CERTIFICATE") ?? []);
  await expectMutantsRejected(
    rule,
    ours.evidence,
    { binding: "bound", tpm: ours.tpm },
    (change, choice) =>
      choice % 4 === 0
        ? { ...ours.evidence, mac: inBase64(mac, change) }
        : { ...ours.evidence, certificate: writePem(change(der), "CERTIFICATE") },
  );
});
