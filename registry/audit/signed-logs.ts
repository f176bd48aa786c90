// Serves the store's audit logs with signed checkpoints. The signing key is random and independent
// of the CA's. The first checkpoint creates it, and all servers read it from the store.
import { createPrivateKey, generateKeyPairSync } from "node:crypto";
import {
  AUDIT_LOGS,
  type AuditLogName,
  type AuditPage,
  type AuditRecord,
} from "#agent/api/operator/audit.ts";
import { signCheckpoint } from "#agent/audit/checkpoint.ts";
import type { AuditSource } from "#agent/audit/cursor.ts";
import type { Clock } from "#agent/base/clock.ts";
import { err, ok } from "#agent/base/result.ts";
import type { SecretCipher } from "#registry/keys/secret-cipher.ts";
import { readAuditPage } from "#registry/store/audit/reader.ts";
import { EMPTY_HEAD } from "#registry/store/audit/segments.ts";
import { type Store, StoreUnavailable } from "#registry/store/store.ts";

const KEY_SECRET = "audit/signing-key";

interface SignedLogsDeps extends Pick<Store, "changeAccess"> {
  readonly store: Pick<Store, "auditSegments" | "secret">;
  readonly cipher: SecretCipher;
  readonly clock: Clock;
}

/** All methods can reject with StoreUnavailable. */
export class SignedLogs implements AuditSource {
  readonly #origin: string;
  readonly #deps: SignedLogsDeps;

  constructor(config: { readonly trustDomain: string }, deps: SignedLogsDeps) {
    this.#origin = `${config.trustDomain}/ironmesh-audit`;
    this.#deps = deps;
  }

  async auditCheckpoints(): Promise<readonly AuditRecord[]> {
    const { store, clock } = this.#deps;
    const signer = { origin: this.#origin, privateKey: createPrivateKey(await this.#keyPem()) };
    const heads = await store.auditSegments.heads(AUDIT_LOGS);
    return AUDIT_LOGS.map((log, i) =>
      signCheckpoint(signer, log, (heads[i] ?? EMPTY_HEAD).after, clock.wallMs()),
    );
  }

  auditPage(log: AuditLogName, from: number): Promise<AuditPage> {
    return readAuditPage(this.#deps.store.auditSegments, log, from);
  }

  async #keyPem(): Promise<string> {
    const { store, cipher } = this.#deps;
    if ((await store.secret(KEY_SECRET)) === undefined) await this.#createKey();
    const pem = cipher.open(KEY_SECRET, (await store.secret(KEY_SECRET))?.sealed ?? "");
    if (pem !== undefined) return pem;
    throw new StoreUnavailable(
      "the audit log's signing key cannot be decrypted",
      "restore ca/ and the store from the same backup",
    );
  }

  async #createKey(): Promise<void> {
    const { cipher, clock } = this.#deps;
    const pem = generateKeyPairSync("ed25519").privateKey.export({ format: "pem", type: "pkcs8" });
    const putSecrets = [{ name: KEY_SECRET, sealed: cipher.seal(KEY_SECRET, String(pem)) }];
    await this.#deps.changeAccess(({ secrets }) =>
      secrets.some(({ name }) => name === KEY_SECRET)
        ? err("exists")
        : ok({ actions: [], putSecrets, user: "server/audit", atMs: clock.wallMs() }),
    );
  }
}
