// Requests an intermediate from the default issuer of Vault's PKI secrets engine. Its key stays on
// this server, and the response passes the checks of `meshctl ca import`.
import type { X509Certificate } from "node:crypto";
import * as z from "zod";
import { BACKDATE_MS, type Clock } from "#agent/base/clock.ts";
import { sha256OfCertificate } from "#agent/pki/pem.ts";
import { createCaCsr } from "#agent/pki/x509.ts";
import { type AltNames, CaChain } from "#registry/ca/ca-chain.ts";
import { buildPath, type CheckedCa, isIssuedBy, pemOf } from "#registry/ca/cacerts.ts";
import { checkChain } from "#registry/ca/check-chain.ts";
import { readChain } from "#registry/ca/check-credential.ts";
import { VaultRejection, type VaultRequest } from "./vault-client.ts";
import type { VaultConfig } from "./vault-config.ts";

const chainShape = z.object({
  data: z.object({ certificate: z.string(), ca_chain: z.array(z.string()).default([]) }),
});
const capabilitiesShape = z.object({ data: z.object({ capabilities: z.array(z.string()) }) });

export type VaultChain = readonly [X509Certificate, ...X509Certificate[]];

export interface VaultCaConfig extends VaultConfig {
  readonly trustDomain: string;
  /** For the trial certificate of the server. */
  readonly names: AltNames;
}

/** Returns the issuer, then its chain. Rejects unless the login may sign. Vault signs nothing. */
export async function probeIssuer(
  request: VaultRequest,
  { pkiMount }: VaultConfig,
): Promise<VaultChain> {
  const path = `${pkiMount}/root/sign-intermediate`;
  const { data } = await request("sys/capabilities-self", capabilitiesShape, { paths: [path] });
  if (!data.capabilities.some((one) => one === "update" || one === "root"))
    throw new VaultRejection(`Vault's policy denies ${path}: grant the capability "update"`);
  return certificatesOf(await request(`${pkiMount}/issuer/default/json`, chainShape));
}

/** Rejects unless the chain leads to `rootPem`. Without it, Vault's nearest root is accepted. */
export async function requestCa(
  request: VaultRequest,
  config: VaultCaConfig,
  clock: Clock,
  rootPem?: string,
): Promise<CheckedCa> {
  const { pkiMount, ttlMs, trustDomain, names } = config;
  const [signer] = await probeIssuer(request, config);
  const { csrPem, keyPem } = await createCaCsr(trustDomain);
  const response = await request(`${pkiMount}/root/sign-intermediate`, chainShape, {
    csr: csrPem,
    ttl: Math.floor(ttlMs / 1_000),
    // By default, Vault drops the CSR's SPIFFE ID and path length, and backdates by only 30 s.
    use_csr_values: true,
    max_path_length: 0,
    not_before_duration: Math.ceil(backdateMsOf(signer, clock.wallMs()) / 1_000),
  });
  const [given, nowMs] = [certificatesOf(response), clock.wallMs()];
  const caSha256 = rootPem && sha256OfCertificate(rootPem);
  const path = buildPath(given, [], given, { caSha256, nowMs });
  if (!path.ok) throw invalidChain(path.error.reason);
  const [certificatePem = "", ...issuers] = path.value.map(pemOf);
  const root = { certificatePem: issuers.pop() ?? "" };
  const intermediate = { certificatePem, issuers, keyPem };
  const chain = new CaChain(trustDomain, root.certificatePem, intermediate);
  // A forbidden name of --advertise is only a warning, because it must not stop a renewal.
  const checked = await checkChain(chain, { names, advertised: [], nowMs });
  if (!checked.ok) throw invalidChain(checked.error);
  return { ca: { root, intermediate }, warnings: checked.value };
}

/**
 * Vault rejects a certificate that starts before its issuer. Half of the issuer's age leaves room
 * for a difference between the clocks.
 */
export const backdateMsOf = (signer: X509Certificate, nowMs: number): number =>
  Math.max(1_000, Math.min(BACKDATE_MS, (nowMs - Date.parse(signer.validFrom)) / 2));

function certificatesOf({ data }: z.infer<typeof chainShape>): VaultChain {
  const chain = readChain([...new Set([data.certificate, ...data.ca_chain])].join("\n"));
  if (!chain.ok) throw invalidChain(chain.error);
  const [first, ...others] = chain.value;
  if (first === undefined || !chain.value.some((one) => isIssuedBy(one, one)))
    throw invalidChain("it has no root: write the root's certificate to MOUNT/issuers/import/cert");
  return [first, ...others];
}

const invalidChain = (reason: string) => new VaultRejection(`Vault's chain is invalid: ${reason}`);
