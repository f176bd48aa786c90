// Gets evidence from this machine's files, programs and TPM. Every function throws an Error that
// names the failed step.

import { createHmac, createPrivateKey, sign, X509Certificate } from "node:crypto";
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import type { ChallengeRequest, Evidence } from "#agent/api/messages/attestation.ts";
import { BINDING_PREFIX } from "#agent/api/session/attestation.ts";
import type { Log } from "#agent/base/log.ts";
import { writeDurably } from "#agent/io/atomic-file.ts";
import { readBoundedText } from "#agent/io/bounded-file.ts";
import { runProgram, systemEnvironment } from "#agent/io/program.ts";
import { writePem } from "#agent/pki/pem.ts";
import type { Environment } from "./cloud-evidence.ts";

/** A TPM may need a minute to derive its RSA key. */
const PROGRAM_TIMEOUT_MS = 120_000;
const FILE_POLL_MS = 200;
const FILE_POLLS_MAX = 600;
const SSH_CERTIFICATES = ["ed25519", "ecdsa", "rsa"].map(
  (type) => `/etc/ssh/ssh_host_${type}_key-cert.pub`,
);
const TPM_DEVICE = "/dev/tpmrm0";
/** The certificate of the RSA endorsement key (TCG EK Credential Profile). */
const EK_CERTIFICATE_INDEX = "0x01c00002";
/** The magic number and version of tpm2-tools' credential files. */
const CREDENTIAL_HEADER = Buffer.from("badcc0de00000001", "hex");

async function run(argv: readonly string[], env: Environment, input?: string): Promise<string> {
  const { PATH } = systemEnvironment();
  const options = { env: { ...env, PATH }, input };
  const { code, stdout, stderr } = await runProgram(argv, PROGRAM_TIMEOUT_MS, options);
  if (code === 0) return stdout.trim();
  throw new Error(`${argv[0]} exited with ${code}: ${stderr.trim().slice(0, 300)}`);
}

export async function commandToken(binding: string, command: string, env: Environment) {
  const token = await run(["sh", "-c", command], { ...env, IRONMESH_AUDIENCE: binding });
  return { method: "oidc", token } satisfies Evidence;
}

/** An older token cannot be bound to this challenge, so another program must write a new one. */
export async function fileToken(binding: string, path: string, log: Log): Promise<Evidence> {
  const audienceFile = `${path}.audience`;
  await writeDurably(audienceFile, `${binding}\n`, 0o644);
  log.info("waiting for an OIDC token with this audience", { file: path, audience: binding });
  try {
    for (let polls = 0; polls < FILE_POLLS_MAX; polls++) {
      const token = existsSync(path) ? readBoundedText(path).trim() : "";
      const [, payload = "", signature] = token.split(".");
      if (signature && Buffer.from(payload, "base64url").includes(binding))
        return { method: "oidc", token };
      await sleep(FILE_POLL_MS);
    }
  } finally {
    rmSync(audienceFile, { force: true });
  }
  throw new Error(`${path} got no token with the audience in ${audienceFile} within 2 minutes`);
}

export function x509Signature(binding: string, certificate: string, keyFile: string): Evidence {
  const blocks = /-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/g;
  const chain = readBoundedText(certificate).match(blocks);
  if (chain === null) throw new Error(`${certificate} has no certificate in PEM`);
  const key = createPrivateKey(readBoundedText(keyFile));
  if (!new X509Certificate(chain[0]).checkPrivateKey(key))
    throw new Error(`${keyFile} is not the key of the first certificate in ${certificate}`);
  const hash = key.asymmetricKeyType === "ed25519" ? null : "sha256";
  const signature = sign(hash, Buffer.from(binding), key).toString("base64");
  return { method: "x509", chain, signature };
}

export async function sshSignature(
  binding: string,
  env: Environment,
  path = SSH_CERTIFICATES.find((one) => existsSync(one)),
  keyFile = path?.replace(/-cert\.pub$/, ""),
): Promise<Evidence> {
  if (path === undefined || keyFile === undefined)
    throw new Error("/etc/ssh has no host certificate: name one with --certificate");
  const [, certificate] = /^\S+-cert-v01@openssh\.com\s+(\S+)/.exec(readBoundedText(path)) ?? [];
  if (certificate === undefined) throw new Error(`${path} is no SSH certificate`);
  const argv = ["ssh-keygen", "-Y", "sign", "-n", BINDING_PREFIX, "-f", keyFile];
  const signature = (await run(argv, env, binding)).replace(/-----[A-Z ]+-----|\s/g, "");
  return { method: "ssh", certificate, signature };
}

/** `challenge` gets a credential for the TPM from the server, with the binding of its challenge. */
export async function tpmActivation(
  env: Environment,
  challenge: (tpm: ChallengeRequest["tpm"]) => Promise<{ binding: string; credential: string }>,
): Promise<Evidence> {
  if (!env["TPM2TOOLS_TCTI"] && !existsSync(TPM_DEVICE))
    throw new Error(`there is no ${TPM_DEVICE}`);
  // By default the tools also try a local TCP port, on which any user could pose as the TPM.
  const tools = { ...env, TPM2TOOLS_TCTI: env["TPM2TOOLS_TCTI"] || `device:${TPM_DEVICE}` };
  const directory = mkdtempSync(join(tmpdir(), "ironmesh-tpm-"));
  const file = (name: string): string => join(directory, name);
  // Without a resource manager, each command leaves its objects loaded.
  const tpm = (command: string, ...args: string[]) =>
    run([`tpm2_${command}`, ...args], tools).finally(() =>
      run(["tpm2_flushcontext", "--transient-object"], tools).catch(() => undefined),
    );
  const [ek, object, session] = [file("ek"), file("object"), file("session")];
  try {
    await tpm("createek", "-G", "rsa", "-c", ek, "-f", "der", "-u", file("ek.der"));
    await tpm("createprimary", "-C", "n", "-G", "ecc", "-c", object);
    await tpm("readpublic", "-c", object, "-n", file("name"));
    const certificate = await tpm("nvread", "-o", file("certificate"), EK_CERTIFICATE_INDEX).then(
      () => withoutPadding(readFileSync(file("certificate"))),
      () => undefined, // Many TPMs have none, and a rule that lists keys needs none.
    );
    const { binding, credential } = await challenge({
      endorsementKey: readFileSync(file("ek.der"), "base64"),
      objectName: readFileSync(file("name"), "hex"),
    });
    const [input, output] = [file("credential"), file("secret")];
    writeFileSync(input, Buffer.concat([CREDENTIAL_HEADER, Buffer.from(credential, "base64")]));
    await tpm("startauthsession", "--policy-session", "-S", session);
    await tpm("policysecret", "-S", session, "-c", "e")
      .then(() => {
        const files = ["-c", object, "-C", ek, "-i", input, "-o", output];
        return tpm("activatecredential", ...files, "-P", `session:${session}`);
      })
      .finally(() => tpm("flushcontext", session));
    const mac = createHmac("sha256", readFileSync(output)).update(binding).digest("base64");
    return { method: "tpm", mac, certificate };
  } finally {
    rmSync(directory, { recursive: true });
  }
}

/** The index may be larger than its certificate, whose DER starts with a length of two bytes. */
const withoutPadding = (bytes: Buffer): string | undefined =>
  bytes.length < 4
    ? undefined
    : writePem(bytes.subarray(0, 4 + bytes.readUInt16BE(2)), "CERTIFICATE");
