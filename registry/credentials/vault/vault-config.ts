// Validates the `--vault-*` options. It reads no file: a server that has an intermediate must start
// even if a credential is missing, as after a reboot while Vault is unavailable.
import type { OptionValues } from "#agent/api/options/option-table.ts";
import { VAULT_DEFAULTS, VAULT_OPTIONS } from "#agent/api/options/server-options.ts";
import { isSafeUrl } from "#agent/pki/oidc/provider-fetch.ts";

const TTL_MIN_MS = 60_000;
/** parseDuration() ends at the longest timer, which is too short for a CA. */
const TTL = /^(\d{1,8})([smhd])$/;
const UNIT_MS: Readonly<Record<string, number>> = {
  s: 1_000,
  m: 60_000,
  h: 3_600_000,
  d: 86_400_000,
};
const PATH = /^[\w-][\w.-]*(\/[\w-][\w.-]*)*$/;

export type VaultOptions = Partial<OptionValues<typeof VAULT_OPTIONS>>;

export interface VaultConfig {
  readonly origin: string;
  /** Undefined: the system's CAs. */
  readonly caFile: string | undefined;
  readonly namespace: string | undefined;
  readonly pkiMount: string;
  /** The requested lifetime of an intermediate. Vault may shorten it. */
  readonly ttlMs: number;
  /** Holds the secret ID of `appRole`, or else a token. */
  readonly credentialFile: string;
  readonly appRole: { readonly mount: string; readonly roleId: string } | undefined;
}

/** Returns undefined if no option names Vault. Throws an error that names the invalid option. */
export function vaultConfigOf(options: VaultOptions): VaultConfig | undefined {
  const { vaultAddress, vaultCaFile: caFile, vaultNamespace } = options;
  if (vaultAddress === undefined) {
    if (
      !Object.entries(options).some(([key, value]) => key in VAULT_OPTIONS && value !== undefined)
    )
      return undefined;
    throw new Error("--vault-* options need --vault-address: add it, or leave them out");
  }
  const url = URL.parse(vaultAddress);
  if (url === null || !isSafeUrl(url) || url.href !== `${url.origin}/`)
    throw new Error("--vault-address: write https://HOST:PORT; http is only for loopback");
  if (caFile !== undefined && url.protocol !== "https:")
    throw new Error(
      "--vault-ca-file is for an https Vault: write --vault-address https://HOST:PORT",
    );
  const [, count = 0, unit = ""] = TTL.exec(options.vaultTtl ?? VAULT_DEFAULTS.ttl) ?? [];
  const ttlMs = Number(count) * (UNIT_MS[unit] ?? 0);
  if (ttlMs < TTL_MIN_MS)
    throw new Error("--vault-ttl: write at least 1m, with one unit, such as 720h");
  return {
    origin: url.origin,
    caFile,
    namespace: vaultNamespace === undefined ? undefined : pathOf("namespace", vaultNamespace),
    pkiMount: pathOf("pki-mount", options.vaultPkiMount ?? VAULT_DEFAULTS.pkiMount),
    ttlMs,
    ...loginOf(options),
  };
}

function loginOf(options: VaultOptions): Pick<VaultConfig, "credentialFile" | "appRole"> {
  const { vaultTokenFile, vaultRoleId: roleId, vaultSecretIdFile, vaultApproleMount } = options;
  if (vaultTokenFile && (roleId ?? vaultSecretIdFile ?? vaultApproleMount) === undefined)
    return { credentialFile: vaultTokenFile, appRole: undefined };
  if (vaultTokenFile !== undefined || !roleId || !vaultSecretIdFile)
    throw new Error(
      "--vault-address needs one login: give either --vault-token-file, or --vault-role-id and --vault-secret-id-file",
    );
  const mount = pathOf("approle-mount", vaultApproleMount ?? VAULT_DEFAULTS.approleMount);
  return { credentialFile: vaultSecretIdFile, appRole: { mount, roleId } };
}

/** Vault lists mounts with a trailing slash, but rejects a doubled one. */
function pathOf(option: string, text: string): string {
  const path = text.replace(/^\/|\/$/g, "");
  if (!PATH.test(path)) throw new Error(`--vault-${option}: write a path, such as team/name`);
  return path;
}
