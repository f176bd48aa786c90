// Sets up a real Vault with the policy and the commands of docs/operations/vault.md.
import { execFileSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import type { TestVault } from "./vault.ts";

const PAGE = readFileSync("docs/operations/vault.md", "utf8");
export const POLICY = /```hcl\n([^`]+)/.exec(PAGE)?.[1] ?? "";

type Data = Record<"certificate" | "issuer_id" | "csr", string> & { imported_issuers: string[] };
export const write = async (vault: TestVault, path: string, body: object = {}) =>
  (await vault.request<{ data: Data }>("POST", path, body))?.data;

export const mountPki = (vault: TestVault, mount: string) =>
  write(vault, `sys/mounts/${mount}`, { type: "pki", config: { max_lease_ttl: "87600h" } });

/** Makes a new root the mount's default issuer, and returns its PEM. */
export async function newRoot(vault: TestVault, mount = "pki", more: object = {}): Promise<string> {
  const request = { common_name: `Root ${crypto.randomUUID()}`, ttl: "87000h", ...more };
  const root = await write(vault, `${mount}/root/generate/internal`, request);
  await write(vault, `${mount}/config/issuers`, { default: root.issuer_id });
  return `${root.certificate}\n`;
}

/** Gives pki a default issuer under the mount corp, but not that mount's root. Returns its PEM. */
export async function newIssuer(vault: TestVault, ttl: string, age = "20m"): Promise<string> {
  const name = { common_name: `Issuer ${crypto.randomUUID()}`, exclude_cn_from_sans: true };
  const { csr } = await write(vault, "pki/intermediate/generate/internal", {
    ...name,
    key_type: "ec",
  });
  const { certificate } = await write(vault, "corp/root/sign-intermediate", {
    ...name,
    csr,
    ttl,
    not_before_duration: age,
  });
  const { imported_issuers } = await write(vault, "pki/intermediate/set-signed", { certificate });
  await write(vault, "pki/config/issuers", { default: imported_issuers[0] });
  return `${certificate}\n`;
}

/** Runs the page's `vault` commands in `cwd`, and returns the credentials that they print. */
export function runPage(vault: TestVault, cwd: string, prefix: readonly string[] = []) {
  writeFileSync(`${cwd}/ironmesh.hcl`, POLICY);
  const executable = execFileSync("bash", ["test/peers/vault"], { encoding: "utf8" }).trim();
  const env = { ...process.env, VAULT_ADDR: vault.url, VAULT_TOKEN: vault.rootToken };
  const [token = "", roleId = "", secretId = ""] = (PAGE.match(/^vault .*/gm) ?? []).flatMap(
    (line) => {
      const [file = "", ...args] = [...prefix, executable, ...line.split(" ").slice(1)];
      const output = execFileSync(file, args, { cwd, env, encoding: "utf8" });
      return line.includes("-field") ? output.trim() : [];
    },
  );
  return { token, roleId, secretId };
}

/** Creates a CA, and a certificate for Vault's HTTPS listener on loopback. Returns their paths. */
export function httpsFiles(cwd: string) {
  const create = "req -x509 -newkey ec -pkeyopt group:P-256 -nodes";
  for (const args of [
    "-subj /CN=ca -keyout ca.key -out ca.pem",
    "-subj /CN=vault -keyout tls.key -out tls.pem -CA ca.pem -CAkey ca.key -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE",
  ])
    execFileSync("openssl", `${create} ${args}`.split(" "), { cwd, stdio: "pipe" });
  return { ca: `${cwd}/ca.pem`, certificate: `${cwd}/tls.pem`, key: `${cwd}/tls.key` };
}
