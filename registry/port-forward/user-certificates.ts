// Issues users' certificates, and revokes them when their token or session ends. A sealed record links
// each credential to the id that starts its certificates' serial numbers. One controller compares the
// records with the credentials, so no way of ending a credential needs code of its own.
import { randomBytes } from "node:crypto";
import type { UserCertificate } from "#agent/api/operator/port-forward.ts";
import { HOUR_MS, type Revocation, revocationKey } from "#agent/api/session/revocations.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import type { RuntimeDeps } from "#agent/base/runtime-deps.ts";
import {
  MEMBERSHIP_ID_CHARS,
  SERIAL_CHARS,
} from "#agent/contracts/certificates/revoked-serials.ts";
import { type User, writeUserUri } from "#agent/io/user-certificate.ts";
import type { SessionStore } from "#registry/auth/session-store.ts";
import type { Issuer } from "#registry/ca/issuer.ts";
import type { Mesh } from "#registry/changes/mesh.ts";
import type { SecretCipher } from "#registry/keys/secret-cipher.ts";
import { AUDIT_PREFIX } from "#registry/store/audit-classes.ts";
import type { OperatorAccess, SealedSecret, Store } from "#registry/store/store.ts";

/** It bounds a connection, so it must outlast a long dump. */
export const USER_LIFETIME_MAX_MS = 8 * HOUR_MS;
const PREFIX = "port-forward/";
/** Hosts' serial numbers begin with 0x6d. */
const ID_START = "75";
const AUTHOR = "server/revocation";

interface IssuedRecord {
  /** Of the token or session. */
  readonly sha256: string;
  readonly identity: string;
  /** The end of its last certificate. */
  readonly notAfterMs: number;
}

export interface CertificateRequest extends User {
  readonly operator: string;
  readonly credential: { readonly sha256: string; readonly expiresAtMs: number };
  /** SubjectPublicKeyInfo of a P-256 key, DER. */
  readonly publicKey: Uint8Array;
  /** The client's address. */
  readonly from: string;
}

interface UserCertificatesDeps extends RuntimeDeps {
  readonly issuer: Pick<Issuer, "issueUser" | "leafLifetimeMs">;
  readonly mesh: Pick<Mesh, "change" | "changeAccess">;
  readonly store: Pick<Store, "access">;
  readonly userSessions: Pick<SessionStore, "rolesOf">;
  readonly cipher: SecretCipher;
}

export class UserCertificates {
  readonly #deps: UserCertificatesDeps;
  readonly #task: PeriodicTask;
  /** The operators and secrets of the last complete run. Most versions change neither. */
  #reconciled: readonly string[] = [];

  constructor(deps: UserCertificatesDeps) {
    this.#deps = deps;
    const warning = { message: "cannot revoke users' certificates; will retry" };
    this.#task = new PeriodicTask({ warning }, deps, () => this.#reconcile());
  }

  /** Stores the record and an audit line first. Rejects if the store is unavailable. */
  async issue(request: CertificateRequest): Promise<Result<UserCertificate, "access_ended">> {
    const { issuer, mesh, cipher, clock } = this.#deps;
    const { identity, credential, operator, from } = request;
    const atMs = clock.wallMs();
    const lifetimeMs = Math.min(USER_LIFETIME_MAX_MS, issuer.leafLifetimeMs);
    const notAfterMs = Math.min(atMs + lifetimeMs, credential.expiresAtMs);
    let serial = "";
    const stored = await mesh.changeAccess<"access_ended">((access) => {
      if (!this.#isValid(credential.sha256, access)) return err("access_ended");
      const records = this.#recordsIn(access.secrets);
      const known = records.find(({ sha256 }) => sha256 === credential.sha256);
      const id = known?.id ?? ID_START + randomHex(MEMBERSHIP_ID_CHARS - ID_START.length);
      serial = id + randomHex(SERIAL_CHARS - MEMBERSHIP_ID_CHARS);
      const record: IssuedRecord = {
        sha256: credential.sha256,
        identity,
        notAfterMs: Math.max(notAfterMs, known?.notAfterMs ?? 0),
      };
      const until = new Date(notAfterMs).toISOString();
      return ok({
        putSecrets: [
          { name: PREFIX + id, sealed: cipher.seal(PREFIX + id, JSON.stringify(record)) },
        ],
        // One hour covers the clock skew of agents.
        removeSecrets: records
          .filter((other) => other !== known && other.notAfterMs + HOUR_MS < atMs)
          .map((other) => PREFIX + other.id),
        user: operator,
        actions: [`${AUDIT_PREFIX.portForward}from ${from} until ${until}, serial ${serial}`],
        atMs,
      });
    });
    if (!stored.ok) return stored;
    const uri = writeUserUri(request);
    return ok({
      identity,
      certificatePem: await issuer.issueUser(uri, request.publicKey, serial, notAfterMs),
      lifetimeMs: notAfterMs - clock.wallMs(),
      isRenewable: notAfterMs < credential.expiresAtMs,
    });
  }

  /** Never rejects: a failed write is repeated. */
  reconcile(): Promise<void> {
    return this.#task.request();
  }

  stop(): Promise<void> {
    return this.#task.close();
  }

  async #reconcile(): Promise<void> {
    const { store, mesh, clock } = this.#deps;
    const access = await store.access();
    const inputs = [
      ...access.operators.map(({ secretSha256 }) => secretSha256),
      ...access.secrets.map(({ sealed }) => sealed),
    ];
    const last = this.#reconciled;
    if (inputs.length === last.length && inputs.every((text, i) => text === last[i])) return;
    const ended = this.#recordsIn(access.secrets).filter(
      ({ sha256 }) => !this.#isValid(sha256, access),
    );
    if (ended.length > 0) {
      await this.#revoke(ended);
      const removeSecrets = ended.map(({ id }) => PREFIX + id);
      await mesh.changeAccess(() =>
        ok({ actions: [], removeSecrets, user: AUTHOR, atMs: clock.wallMs() }),
      );
    }
    this.#reconciled = inputs;
  }

  /** Every server does this, so an entry may exist. */
  async #revoke(records: readonly (IssuedRecord & { id: string })[]): Promise<void> {
    const atMs = Math.floor(this.#deps.clock.wallMs());
    const entries = records.map(({ id, identity, notAfterMs }): Revocation => {
      const expiresHour = Math.ceil(notAfterMs / HOUR_MS) + 1;
      return { id, host: identity, reason: "logged_out", generation: 0, atMs, expiresHour };
    });
    const isExpired = ({ expiresHour }: Revocation): boolean => expiresHour * HOUR_MS <= atMs;
    const stored = await this.#deps.mesh.change({ user: AUTHOR, isDryRun: false }, (state) => {
      const { revocations = [] } = state;
      const known = new Set(revocations.map(({ id }) => id));
      const putRevocations = entries.filter((entry) => !known.has(entry.id) && !isExpired(entry));
      return {
        put: [],
        remove: [],
        putHosts: [],
        putRevocations,
        removeRevocations: revocations.filter(isExpired).map(revocationKey),
        actions: putRevocations.map(({ host }) => `revoke the certificates of ${host}`),
      };
    });
    if (!stored.ok) throw new Error(stored.error.problems[0]?.reason ?? stored.error.code);
  }

  /** A certificate ends with its credential, so expiry needs no check. */
  #isValid(sha256: string, { operators, secrets }: OperatorAccess): boolean {
    return (
      operators.some(({ secretSha256 }) => secretSha256 === sha256) ||
      this.#deps.userSessions.rolesOf(sha256, secrets).length > 0
    );
  }

  #recordsIn(secrets: readonly SealedSecret[]): (IssuedRecord & { id: string })[] {
    return secrets.flatMap(({ name, sealed }) => {
      const text = name.startsWith(PREFIX) ? this.#deps.cipher.open(name, sealed) : undefined;
      return text === undefined ? [] : { ...JSON.parse(text), id: name.slice(PREFIX.length) };
    });
  }
}

const randomHex = (chars: number): string => randomBytes(chars / 2).toString("hex");
