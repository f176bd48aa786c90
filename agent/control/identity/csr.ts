// Creates CSRs and verifies issued certificates. The pki modules are loaded at the first
// certificate request, not at startup.
import { err, ok, type Result } from "#agent/base/result.ts";
import type { CertificateMaker, Validity } from "./certificate-renewer.ts";

export class PkiCertificateMaker implements CertificateMaker {
  readonly #trustDomain: string;
  readonly #wallMs: () => number;

  constructor(config: { trustDomain: string }, deps: { wallMs(): number }) {
    this.#trustDomain = config.trustDomain;
    this.#wallMs = deps.wallMs;
  }

  async createCsr(identity: string): Promise<{ csrPem: string; keyPem: string }> {
    return (await import("#agent/pki/x509.ts")).createCsr(identity);
  }

  async check(
    request: { readonly identity: string; readonly keyPem: string },
    certificates: readonly string[],
    roots: readonly string[],
  ): Promise<Result<Validity, string>> {
    const { createPrivateKey, X509Certificate } = await import("node:crypto");
    const { verifyChain, readCertificate } = await import("#agent/pki/verify-chain.ts");
    const trust = { trustDomain: this.#trustDomain, roots };
    const chain = await verifyChain(certificates, trust, this.#wallMs());
    if (!chain.ok) return err(chain.error);
    if (chain.value !== request.identity) return err(`it is for ${chain.value}`);
    const [leaf = ""] = certificates;
    if (!new X509Certificate(leaf).checkPrivateKey(createPrivateKey(request.keyPem)))
      return err("it is for another key");
    const { notBeforeMs = 0, notAfterMs = 0 } = readCertificate(leaf) ?? {};
    return ok({ notBeforeMs, notAfterMs });
  }
}
