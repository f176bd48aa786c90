// The config server's own certificate: renews it, and signs agents' manifests with its key.
import type { Timer } from "#agent/base/clock.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import type { RuntimeDeps } from "#agent/base/runtime-deps.ts";
import { renewalAgeMs } from "#agent/contracts/certificates/expiry.ts";
import { openSigningKey, signText } from "#agent/pki/signature.ts";
import type { Issuer, ServerCredentials } from "#registry/ca/issuer.ts";
import type { ManifestSigner } from "#registry/push/batch-signer.ts";

/** Interval at which to check the CA's files, the certificate and its names. */
const CHECK_MS = 5_000;

/** The names in the certificate: see registry/http/server-names.ts. */
interface CertifiedNames {
  readonly haveChanged: boolean;
  certify(): Parameters<Issuer["issueServer"]>[0];
}

/**
 * Signs manifests with the serving certificate, so that agents verify only one identity and one
 * lifetime.
 */
export class ServerSigner implements ManifestSigner {
  #current: { readonly key: CryptoKey; readonly certificates: readonly string[] } | undefined;

  notAfterMs = 0;
  /** Also used as the client certificate in requests to other servers. */
  credentials: Pick<ServerCredentials, "keyPem" | "certificates"> | undefined;

  async adopt({ keyPem, certificates, notAfterMs }: ServerCredentials): Promise<void> {
    this.#current = { key: await openSigningKey(keyPem), certificates };
    this.notAfterMs = notAfterMs;
    this.credentials = { keyPem, certificates };
  }

  async sign(payload: string) {
    if (this.#current === undefined) throw new Error("no signing key yet");
    const { key, certificates } = this.#current;
    return { payload, signature: await signText(key, payload), certificates };
  }
}

/**
 * Compares the certificate with the clock at each check, instead of scheduling a wall time. A
 * corrected clock therefore leads to a new certificate at once.
 */
export function startCertificateRenewal(
  issuer: Issuer,
  names: CertifiedNames,
  first: ServerCredentials,
  { clock, timers, log }: RuntimeDeps,
  adopt: (renewed: ServerCredentials) => Promise<void>,
): Timer & Pick<PeriodicTask, "idle"> {
  let current = first;
  let hasFailed = false;
  let caFailure: string | undefined;
  const isDue = (): boolean => {
    if (current.rootPem !== issuer.rootPem) return true;
    const ageMs = clock.wallMs() - current.issuedAtMs;
    // A certificate that ends with the CA's chain cannot be extended.
    if (current.notAfterMs >= issuer.notAfterMs) return ageMs < 0;
    return ageMs < 0 || ageMs >= renewalAgeMs(current.notAfterMs - current.issuedAtMs);
  };
  /** An invalid CA file must not stop the renewal of the server's certificate. */
  const renewCa = async (): Promise<boolean> => {
    try {
      const isChanged = await issuer.renew();
      if (isChanged)
        log.info("intermediate CA replaced", { until: new Date(issuer.notAfterMs).toISOString() });
      caFailure = undefined;
      return isChanged;
    } catch (error) {
      const cause = String(error);
      if (cause !== caFailure)
        log.error("failed to reload the CA; using the previous one", { cause });
      caFailure = cause;
      return false;
    }
  };
  const check = async (): Promise<void> => {
    try {
      if ((await renewCa()) || hasFailed || isDue() || names.haveChanged) {
        current = await issuer.issueServer(names.certify());
        await adopt(current);
        log.info("server certificate renewed", {
          until: new Date(current.notAfterMs).toISOString(),
        });
      }
      hasFailed = false;
    } catch (cause) {
      if (!hasFailed)
        log.error("failed to renew the server certificate; will retry", { cause: String(cause) });
      hasFailed = true;
    }
  };
  const everyMs = () => Math.min(CHECK_MS, issuer.leafLifetimeMs / 10);
  const task = new PeriodicTask({ everyMs }, { timers, log }, check).start();
  issuer.onTrustChange(() => void task.request());
  return { idle: () => task.idle(), cancel: () => task.stop() };
}
