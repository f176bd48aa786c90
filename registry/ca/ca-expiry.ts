// When the CA's certificates need an operator, and the next action. `meshctl check`, `meshctl
// status`, the dashboard and the metric ironmesh_server_ca_warnings show this.
import { X509Certificate } from "node:crypto";
import type { CaWarning } from "#agent/api/session/session.ts";
import { BACKDATE_MS } from "#agent/base/clock.ts";
import { LEAF_LIFETIME_MAX_MS, warningPeriodMs } from "#agent/contracts/certificates/expiry.ts";
import { type CaChain, type Intermediate, subjectOf } from "./ca-chain.ts";

/** A new root may need a decision of the security team, so the warning comes early. */
const ROOT_SOON_MS = 180 * 86_400_000;
const INTERMEDIATE_SOON_MS = 90 * 86_400_000;
/** From here on, a CA's end can shorten the certificates under it. */
const SOON_MIN_MS = LEAF_LIFETIME_MAX_MS;

export interface CaExpiry {
  readonly kind: "root" | "intermediate";
  readonly name: string;
  readonly notAfterMs: number;
  /** The remaining time below which the certificate needs attention. */
  readonly soonMs: number;
  readonly action: string;
}

export interface VaultStatus {
  /** Why the last check or renewal failed, with the next action. */
  readonly failure: string | undefined;
}

const ACTIONS = {
  root: "Run `meshctl ca rotate` on a config server before the root expires.",
  automatic: "The config server renews it, and logs a failure.",
  vault: "The config server renews it through Vault.",
  vaultIssuer: "Give Vault's PKI mount a new default issuer under the same root.",
  offline: "Run `meshctl ca renew --root-key FILE` on the config server.",
  imported: "Get a new chain from your CA, and run `meshctl ca import DIR` on the config server.",
};

/** One entry for the root, and one for each certificate of the chain. */
export function expiriesOf(
  chain: CaChain,
  hasRootKey: boolean,
  vault?: VaultStatus,
): readonly CaExpiry[] {
  const read = (pem: string, soonMaxMs: number) => {
    const { validFrom, validTo } = new X509Certificate(pem);
    const notAfterMs = Date.parse(validTo);
    const soonMs = warningPeriodMs(notAfterMs - Date.parse(validFrom), soonMaxMs);
    return { name: subjectOf(pem), notAfterMs, soonMs: Math.max(soonMs, SOON_MIN_MS) };
  };
  const root = read(chain.rootPem, ROOT_SOON_MS);
  const intermediates = chain.certificates.map((pem) => read(pem, INTERMEDIATE_SOON_MS));
  const renewal = hasRootKey ? "automatic" : isBuiltIn(chain.rootPem) ? "offline" : "imported";
  return [
    { kind: "root", ...root, action: ACTIONS.root },
    ...intermediates.map((one, at) => ({
      kind: "intermediate" as const,
      ...one,
      action:
        ACTIONS[one.notAfterMs < root.notAfterMs ? (vault ? "vaultIssuer" : renewal) : "root"],
      ...(vault && at === 0 ? renewalByVault(chain, vault) : {}),
    })),
  ];
}

/** A failure needs attention at once. Otherwise, only a missed renewal does. */
function renewalByVault({ intermediate, rootPem }: CaChain, { failure }: VaultStatus) {
  return failure === undefined
    ? { soonMs: lifetimeMsOf(intermediate, rootPem) / 3, action: ACTIONS.vault }
    : { soonMs: Infinity, action: `Its renewal fails: ${failure}.` };
}

/**
 * The lifetime of an intermediate from Vault, without its backdating. That is at most half of the
 * issuer's age, and so at most the distance between their starts: see vault-pki.ts.
 */
export function lifetimeMsOf({ certificatePem, issuers }: Intermediate, rootPem: string): number {
  const own = new X509Certificate(certificatePem);
  const issuerFromMs = Date.parse(new X509Certificate(issuers?.[0] ?? rootPem).validFrom);
  const fromMs = Date.parse(own.validFrom);
  return Math.max(
    0,
    Date.parse(own.validTo) - fromMs - Math.min(BACKDATE_MS, Math.max(0, fromMs - issuerFromMs)),
  );
}

/** Whether createRoot() named this root. */
export const isBuiltIn = (rootPem: string): boolean =>
  /^O=Ironmesh, CN=root [0-9a-f]{8} of /.test(subjectOf(rootPem));

/** The field for API responses. It is absent if there is no warning. */
export function caWarningsOf(
  expiries: readonly CaExpiry[],
  nowMs: number,
  others: readonly CaWarning[] = [],
): { readonly caWarnings?: readonly CaWarning[] } {
  const caWarnings = expiries
    .filter(({ notAfterMs, soonMs }) => notAfterMs - nowMs < soonMs)
    .map(({ kind, name, notAfterMs, action }) => ({
      message: `the ${kind} CA "${name}" expires at ${new Date(notAfterMs).toISOString()}`,
      hint: action,
    }))
    .concat(others);
  return caWarnings.length === 0 ? {} : { caWarnings };
}
