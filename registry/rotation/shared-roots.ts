// Reads and writes the RootsRecord, and makes this server's issuer follow it. A server with a retired
// root adopts the current CA. A server with an unknown root does not start, because hosts that
// joined through it could not connect to the rest of the mesh.
import { RENEWAL_SPREAD_MS_MAX, type TrustUpdate } from "#agent/api/session/trust.ts";
import type { Clock } from "#agent/base/clock.ts";
import { err, ok } from "#agent/base/result.ts";
import { sha256OfAnchor } from "#agent/io/trust-anchor.ts";
import { anchorOfCa } from "#registry/ca/ca-files.ts";
import type { Issuer } from "#registry/ca/issuer.ts";
import type { SecretCipher } from "#registry/keys/secret-cipher.ts";
import type { Access, AccessChange, Store } from "#registry/store/store.ts";
import type { RootsRecord } from "./roots-record.ts";

const NAME = "ca/roots";
/** Limits a planned renewal to 50 hosts a second. */
const SPREAD_PER_HOST_MS = 20;

interface SharedRootsDeps {
  readonly store: Pick<Store, "secret" | "changeAccess" | "position">;
  readonly issuer: Issuer;
  readonly cipher: SecretCipher;
  readonly clock: Clock;
}

/** Calls of open(), load() and changeTo() must not overlap. */
export class SharedRoots {
  readonly #deps: SharedRootsDeps;
  #record: RootsRecord;
  /** The store's text that `#record` stands for. */
  #sealed: string | undefined;

  constructor(deps: SharedRootsDeps) {
    this.#deps = deps;
    this.#record = { sequence: 0, rootPem: deps.issuer.anchor, retired: [], withdrawn: [] };
  }

  /**
   * `isShared`: the store is Consul, where the first server records its root. With `isNewEpoch`, the
   * server's own root replaces a restored record that does not know it. Throws like load().
   */
  async open({
    isShared,
    isNewEpoch,
  }: {
    readonly isShared: boolean;
    readonly isNewEpoch: boolean;
  }): Promise<void> {
    const { store, issuer } = this.#deps;
    const { rootPem } = issuer;
    const sealed = (await store.secret(NAME))?.sealed;
    const isForeign = sealed !== undefined && !this.#knowsOwnRoot(this.#decrypt(sealed));
    if (sealed === undefined ? isShared : isForeign && (isNewEpoch || !isShared)) {
      this.#sealed = sealed;
      await store.changeAccess(this.changeTo(this.#record));
    }
    await this.load();
    // The record's intermediate dates from the rotation, and may have expired. The periodic renewal logs a failure.
    if (issuer.rootPem !== rootPem) await issuer.renew().catch(() => false);
  }

  get record(): RootsRecord {
    return this.#record;
  }

  /** PEM of the roots that hosts have trusted, and trust no longer. */
  get formerRoots(): readonly string[] {
    return [...this.#record.retired.map(({ rootPem }) => rootPem), ...this.#record.withdrawn];
  }

  updateFor(hostCount: number): TrustUpdate {
    const { sequence, rootPem, next, phase } = this.#record;
    return {
      type: "trust",
      sequence,
      roots: next === undefined ? [rootPem] : [rootPem, anchorOfCa(next)],
      issuing: phase === "renew" ? 1 : 0,
      // Without a second root, a certificate of another root is already useless.
      spreadMs:
        next === undefined ? 0 : Math.min(RENEWAL_SPREAD_MS_MAX, hostCount * SPREAD_PER_HOST_MS),
    };
  }

  /** Applies the store's record. Throws, and changes nothing, if it does not know this server's root. */
  async load(): Promise<void> {
    const { store, issuer } = this.#deps;
    const [{ epoch }, stored] = await Promise.all([store.position(), store.secret(NAME)]);
    let record: RootsRecord | undefined = this.#record;
    if (stored !== undefined && stored.sealed !== this.#sealed) {
      record = this.#decrypt(stored.sealed);
      if (record === undefined || !this.#knowsOwnRoot(record))
        throw new Error(
          `this server's CA has the SHA-256 ${issuer.caSha256}, but the mesh in Consul uses ${sha256OfAnchor(record?.rootPem ?? "")}: copy STATE_DIR/ca from a server of that mesh`,
        );
      await issuer.useRoots({ ...record, isNextIssuing: record.phase === "renew" });
    }
    this.#sealed = stored?.sealed;
    // A restore sets the epoch to the Unix time, so that agents accept the restored roots.
    this.#record = { ...record, sequence: Math.max(record.sequence, epoch * 1_000) };
  }

  /** The argument for changeAccess(). It fails if the record has changed since load(). */
  changeTo(record: RootsRecord, more?: (access: Access) => Partial<AccessChange>) {
    const { cipher, clock } = this.#deps;
    const putSecrets = [{ name: NAME, sealed: cipher.seal(NAME, JSON.stringify(record)) }];
    // Only root on a server starts a rotation. Its records belong in the operators' audit log.
    const change = { actions: [], user: "server/root", atMs: clock.wallMs() };
    return (access: Access) => {
      if (access.secrets.find(({ name }) => name === NAME)?.sealed !== this.#sealed)
        return err("conflict" as const);
      const { putSecrets: others = [], ...added } = more?.(access) ?? {};
      return ok<AccessChange>({ ...change, ...added, putSecrets: [...putSecrets, ...others] });
    };
  }

  #decrypt(sealed: string): RootsRecord | undefined {
    const text = this.#deps.cipher.open(NAME, sealed);
    return text === undefined ? undefined : JSON.parse(text);
  }

  #knowsOwnRoot(record: RootsRecord | undefined): boolean {
    const known = record === undefined ? [] : [record, ...record.retired];
    return known.some(({ rootPem }) => sha256OfAnchor(rootPem) === this.#deps.issuer.caSha256);
  }
}
