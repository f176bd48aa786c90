// Lets Vault sign the server's intermediate, and renews it at half of its lifetime
// (docs/design/trust.md). It only writes the CA's files, which Issuer.renew() adopts. No
// certificate therefore waits for Vault.
import { X509Certificate } from "node:crypto";
import { BACKDATE_MS } from "#agent/base/clock.ts";
import { messageOf } from "#agent/base/errors.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import type { RuntimeDeps } from "#agent/base/runtime-deps.ts";
import type { Intermediate } from "#registry/ca/ca-chain.ts";
import { lifetimeMsOf, type VaultStatus } from "#registry/ca/ca-expiry.ts";
import type { Ca, CaFiles } from "#registry/ca/ca-files.ts";
import { isIssuedBy } from "#registry/ca/cacerts.ts";
import type { Issuer } from "#registry/ca/issuer.ts";
import { VaultClient, VaultRejection, type VaultRequest } from "./vault-client.ts";
import {
  backdateMsOf,
  probeIssuer,
  requestCa,
  type VaultCaConfig,
  type VaultChain,
} from "./vault-pki.ts";

/** Intervals between checks. A short-lived token or intermediate shortens them, down to `min`. */
const CHECK_MS = { normal: 300_000, unavailable: 30_000, unstored: 10_000, min: 1_000 };
const CHECKS_PER_LIFETIME = 20;

interface RenewalDeps extends RuntimeDeps {
  readonly files: CaFiles;
}

export class VaultRenewal implements VaultStatus {
  failure: string | undefined;
  readonly #config: VaultCaConfig;
  readonly #deps: RenewalDeps;
  readonly #client: VaultClient;
  readonly #stopped = new AbortController();
  #task: PeriodicTask | undefined;

  constructor(config: VaultCaConfig, deps: RenewalDeps) {
    this.#config = config;
    this.#deps = deps;
    this.#client = new VaultClient(config, this.#stopped.signal);
  }

  /**
   * Call before Issuer.open(), which would create the built-in CA. Contacts Vault only if the server
   * has no intermediate, and then rejects on any failure.
   */
  async ensureCa(): Promise<void> {
    const { files } = this.#deps;
    files.readTrustDomain(this.#config.trustDomain);
    files.finishReplacement();
    const root = files.readRoot();
    if (root === undefined && files.hasHadRoot) return; // Issuer.open() reports the lost root
    if (root?.keyPem !== undefined || files.readIntermediateIfIntact() !== undefined) return;
    const ca = await this.#client.withLogin((request) =>
      this.#request(request, root?.certificatePem),
    );
    await files.replace({
      ...ca,
      root: root ?? ca.root,
      endorsementKeyPem: files.openEndorsementKey(),
    });
  }

  start(issuer: Issuer): void {
    const task: PeriodicTask = new PeriodicTask({}, this.#deps, async () => {
      const afterMs = Math.min(
        await this.#check(issuer),
        this.#client.tokenTtlMs / 3,
        lifetimeMsOf(issuer.intermediate, issuer.rootPem) / CHECKS_PER_LIFETIME,
      );
      task.schedule(Math.max(afterMs, CHECK_MS.min));
    });
    this.#task = task;
    issuer.onTrustChange(() => void task.request());
    void task.request();
  }

  async stop(): Promise<void> {
    this.#stopped.abort();
    await this.#task?.close();
  }

  /** Never rejects. Resolves with the maximum time until the next check, in ms. */
  async #check(issuer: Issuer): Promise<number> {
    const { files, log } = this.#deps;
    try {
      // A server that was off during a rotation adopts its intermediate, which may have expired since.
      const isStored = files.readRoot()?.certificatePem === issuer.rootPem;
      const renewed = await this.#client.withLogin((request) => this.#reconcile(request, issuer));
      if (this.failure !== undefined) log.info("Vault can renew the intermediate CA again");
      this.failure = undefined;
      // The issuer has not yet adopted the new intermediate, whose lifetime may be much shorter.
      const lifetimeMs = renewed ? lifetimeMsOf(renewed, issuer.rootPem) : Infinity;
      return Math.min(
        isStored ? CHECK_MS.normal : CHECK_MS.unstored,
        lifetimeMs / CHECKS_PER_LIFETIME,
      );
    } catch (error) {
      const cause = messageOf(error);
      if (cause !== this.failure && !this.#stopped.signal.aborted)
        log.warn("Vault cannot renew the intermediate CA; retrying", { cause });
      this.failure = cause;
      // Quick retries of a rejected login would make Vault lock the role.
      return error instanceof VaultRejection ? CHECK_MS.normal : CHECK_MS.unavailable;
    }
  }

  /** Resolves with the new intermediate, if one was due. */
  async #reconcile(request: VaultRequest, issuer: Issuer): Promise<Intermediate | undefined> {
    const { files, clock } = this.#deps;
    const chain = await probeIssuer(request, this.#config);
    const { rootPem, trustBundle } = issuer;
    if (!trustBundle.some((pem) => includes(chain, pem)))
      throw new VaultRejection(
        "Vault's issuer has another root than the mesh: run `meshctl ca rotate --vault` on a config server, or restore the issuer",
      );
    // A rotation replaces the root first in memory, and then on disk.
    const isCurrent = () =>
      issuer.rootPem === rootPem && files.readRoot()?.certificatePem === rootPem;
    if (!includes(chain, rootPem) || !isCurrent()) return undefined;
    const stored = files.readIntermediateIfIntact();
    if (stored !== undefined && !isDue(stored, rootPem, chain, clock.wallMs())) return undefined;
    const { intermediate } = await this.#request(request, rootPem);
    if (!isCurrent()) return undefined;
    await files.writeIntermediate(intermediate);
    return intermediate;
  }

  async #request(request: VaultRequest, rootPem: string | undefined): Promise<Ca> {
    const { clock, log } = this.#deps;
    const { ca, warnings } = await requestCa(request, this.#config, clock, rootPem);
    log.info("Vault signed an intermediate CA");
    for (const warning of warnings) log.warn("Vault's chain has a limitation", { warning });
    return ca;
  }
}

const includes = (chain: VaultChain, pem: string): boolean =>
  chain.some((one) => one.raw.equals(new X509Certificate(pem).raw));

/** A new issuer in Vault also makes the intermediate due, once hosts with slow clocks accept it. */
function isDue(stored: Intermediate, rootPem: string, chain: VaultChain, nowMs: number): boolean {
  const [own, signer] = [new X509Certificate(stored.certificatePem), chain[0]];
  if (Date.parse(own.validTo) - nowMs < lifetimeMsOf(stored, rootPem) / 2) return true;
  const isSameChain =
    isIssuedBy(own, signer) && (stored.issuers ?? []).every((pem) => includes(chain, pem));
  return !isSameChain && backdateMsOf(signer, nowMs) === BACKDATE_MS;
}
