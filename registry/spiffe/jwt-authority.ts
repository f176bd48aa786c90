// Signs JWT-SVIDs (docs/design/trust.md). The keys are random and independent of the CA's. The
// first use creates one, and all servers read them from the store. Each key passes these states by
// the wall clock:
//
//   published --its signsFromMs--> signing --the next key's signsFromMs--> published --RETAINED_MS--> gone
import {
  createPrivateKey,
  createPublicKey,
  generateKeyPair,
  type KeyObject,
  randomUUID,
} from "node:crypto";
import { promisify } from "node:util";
import type { JwtSvidRequest } from "#agent/api/messages/host-requests.ts";
import type { PublicKey } from "#agent/api/security/jwks.ts";
import {
  JWT_SVID_ALGORITHM,
  JWT_SVID_LIFETIME_MS,
  type JwtRotationRequest,
  type JwtRotationResponse,
} from "#agent/api/security/svid.ts";
import type { Clock } from "#agent/base/clock.ts";
import { err, ok } from "#agent/base/result.ts";
import type { SecretCipher } from "#registry/keys/secret-cipher.ts";
import { type Store, StoreUnavailable } from "#registry/store/store.ts";

export const JWT_KEYS_SECRET = "spiffe/jwt-keys";
/** Covers the last token's lifetime, and clocks that differ. */
const RETAINED_MS = 3 * JWT_SVID_LIFETIME_MS;
const KEYS_MAX = 8;

/** The store has a list of these, the newest first. */
interface StoredKey extends JwtRotationResponse {
  readonly pem: string;
}

interface JwtAuthorityDeps extends Pick<Store, "changeAccess"> {
  readonly store: Pick<Store, "secret">;
  readonly cipher: SecretCipher;
  readonly clock: Pick<Clock, "wallMs">;
}

type OpenKey = StoredKey & { readonly privateKey: KeyObject; readonly jwk: PublicKey };

/** All methods can reject with StoreUnavailable. */
export class JwtAuthority {
  readonly #deps: JwtAuthorityDeps;
  #opened: { readonly sealed: string; readonly keys: readonly OpenKey[] } | undefined;
  /** Anonymous requests must not generate one key each while the store is unavailable. */
  #firstKey: Promise<StoredKey> | undefined;

  constructor(deps: JwtAuthorityDeps) {
    this.#deps = deps;
  }

  /** The published keys as JWKs. OpenID verifiers require `sig`, and SPIFFE's require `jwt-svid`. */
  async publicKeys(use: "sig" | "jwt-svid"): Promise<PublicKey[]> {
    const keys = published(await this.#keys(), this.#deps.clock.wallMs());
    return keys.map(({ jwk, keyId }) => ({ ...jwk, kid: keyId, alg: JWT_SVID_ALGORITHM, use }));
  }

  /** Returns a compact JWS. The caller checks the grant. */
  async sign({ identity, audiences }: JwtSvidRequest, iss: string | undefined): Promise<string> {
    const { SignJWT } = await import("jose");
    const keys = await this.#keys();
    const wallMs = this.#deps.clock.wallMs();
    // The oldest key also signs if this server's clock is behind.
    const key = keys.reduceRight((older, one) => (one.signsFromMs <= wallMs ? one : older));
    const iat = Math.floor(wallMs / 1_000);
    const claims = {
      sub: identity,
      aud: [...audiences],
      iat,
      exp: iat + JWT_SVID_LIFETIME_MS / 1_000,
    };
    return new SignJWT(iss === undefined ? claims : { iss, ...claims })
      .setProtectedHeader({ alg: JWT_SVID_ALGORITHM, kid: key.keyId, typ: "JWT" })
      .sign(key.privateKey);
  }

  /** Adds a key, in place of any that has not signed yet. `user` appears in the audit log. */
  async rotate(
    user: string,
    { afterMs, isCompromised }: JwtRotationRequest,
  ): Promise<JwtRotationResponse> {
    let key = await createKey();
    await this.#deps.changeAccess(({ secrets }) => {
      const atMs = this.#deps.clock.wallMs();
      const stored = secrets.find(({ name }) => name === JWT_KEYS_SECRET);
      const before = isCompromised || stored === undefined ? [] : this.#open(stored.sealed);
      const kept = published(before, atMs).filter(
        (one, i, all) => one.signsFromMs <= atMs || i === all.length - 1,
      );
      key = { ...key, signsFromMs: kept.length === 0 ? atMs : atMs + afterMs };
      const actions = [
        `rotate the ${isCompromised ? "compromised " : ""}JWT-SVID key to ${key.keyId}`,
      ];
      return ok({ ...this.#change([key, ...kept].slice(0, KEYS_MAX)), user, actions });
    });
    return { keyId: key.keyId, signsFromMs: key.signsFromMs };
  }

  async #keys(): Promise<readonly OpenKey[]> {
    const { store } = this.#deps;
    if ((await store.secret(JWT_KEYS_SECRET)) === undefined) await this.#storeFirstKey();
    const sealed = (await store.secret(JWT_KEYS_SECRET))?.sealed ?? "";
    if (this.#opened?.sealed !== sealed)
      this.#opened = { sealed, keys: this.#open(sealed).map(openKey) };
    return this.#opened.keys;
  }

  async #storeFirstKey(): Promise<void> {
    this.#firstKey ??= createKey();
    const key = await this.#firstKey;
    await this.#deps.changeAccess(({ secrets }) =>
      secrets.some(({ name }) => name === JWT_KEYS_SECRET)
        ? err("exists")
        : ok({ ...this.#change([key]), user: "server/spiffe", actions: [] }),
    );
    this.#firstKey = undefined;
  }

  #change(keys: readonly StoredKey[]) {
    const { cipher, clock } = this.#deps;
    const sealed = cipher.seal(JWT_KEYS_SECRET, JSON.stringify(keys));
    return { putSecrets: [{ name: JWT_KEYS_SECRET, sealed }], atMs: clock.wallMs() };
  }

  #open(sealed: string): readonly StoredKey[] {
    const text = this.#deps.cipher.open(JWT_KEYS_SECRET, sealed);
    if (text !== undefined) return JSON.parse(text) as StoredKey[];
    throw new StoreUnavailable(
      "the JWT-SVID keys cannot be decrypted",
      "replace them: meshctl ca spiffe rotate --compromised",
    );
  }
}

const published = <T extends StoredKey>(keys: readonly T[], wallMs: number): T[] =>
  keys.filter((_, i) => wallMs < (keys[i - 1]?.signsFromMs ?? wallMs) + RETAINED_MS);

async function createKey(): Promise<StoredKey> {
  const { privateKey } = await promisify(generateKeyPair)("rsa", { modulusLength: 2048 });
  const pem = String(privateKey.export({ format: "pem", type: "pkcs8" }));
  return { keyId: randomUUID(), pem, signsFromMs: 0 };
}

function openKey(key: StoredKey): OpenKey {
  const privateKey = createPrivateKey(key.pem);
  const { kty, n, e } = createPublicKey(key.pem).export({ format: "jwk" });
  return { ...key, privateKey, jwk: { kty, n, e } };
}
