// JWT signers for tests: each generates one key pair and signs tokens with it.
import { CompactSign, exportJWK, generateKeyPair, type JWK } from "jose";

export type Algorithm = "RS256" | "PS384" | "ES256" | "ES512" | "EdDSA";

export class Signer {
  readonly jwk: JWK;
  readonly #algorithm: Algorithm;
  readonly #privateKey: CryptoKey;

  private constructor(algorithm: Algorithm, privateKey: CryptoKey, jwk: JWK) {
    this.#algorithm = algorithm;
    this.#privateKey = privateKey;
    this.jwk = jwk;
  }

  static async make(algorithm: Algorithm, kid: string = algorithm): Promise<Signer> {
    const { privateKey, publicKey } = await generateKeyPair(algorithm, { extractable: true });
    const jwk = { ...(await exportJWK(publicKey)), kid, alg: algorithm };
    return new Signer(algorithm, privateKey as CryptoKey, jwk);
  }

  /** `header` overrides the protected header, also with false values. */
  sign(claims: object, header: object = {}): Promise<string> {
    return this.signText(JSON.stringify(claims), header);
  }

  /** Signs the payload exactly as it is written. */
  signText(json: string, header: object = {}): Promise<string> {
    return new CompactSign(new TextEncoder().encode(json))
      .setProtectedHeader({ alg: this.#algorithm, kid: this.jwk.kid ?? "", ...header })
      .sign(this.#privateKey);
  }
}

export const keySetOf = (...signers: readonly Signer[]): string =>
  JSON.stringify({ keys: signers.map(({ jwk }) => jwk) });
