// The sessions of one policy that a logout or the provider has ended. Servers, hosts and data threads
// each have a copy, and merge each other's entries in any order. An entry leaves only when a wider
// one covers it, so neither a flood of logouts nor a longer lifetime revives a session.
import type { SessionRevocation } from "#agent/api/session/oidc.ts";

/** A session's id starts with this many characters of a hash of its user. */
export const USER_CHARS = 10;
export const REVOCATIONS_MAX = 50_000;
/** Applies only to a full list, so that the user who fills it pays first. */
const PER_USER_MAX = 16;
/** A time further ahead would prevent all logins until then. */
const CLOCK_SKEW_MS = 300_000;
const ALL_USERS = "";

export class RevokedSessions {
  /** By id, in the order of their serials. */
  readonly #entries = new Map<string, { readonly loginMs: number; readonly serial: number }>();
  #serial = 0;

  /** Grows with each change. */
  get serial(): number {
    return this.#serial;
  }

  has(id: string, loginMs: number): boolean {
    return (id.length > USER_CHARS && this.#entries.has(id)) || loginMs <= this.#cutoffMs(id);
  }

  merge(revocations: readonly SessionRevocation[], wallMs: number): void {
    const cutoffMs = this.#cutoffMs(ALL_USERS);
    for (const [id, loginMs] of revocations)
      this.#add(id, Math.min(loginMs, wallMs + CLOCK_SKEW_MS));
    if (this.#cutoffMs(ALL_USERS) > cutoffMs) this.#dropCovered();
    if (this.#entries.size > REVOCATIONS_MAX) this.#shrink();
  }

  /** Replaces the entries of sessions that began until `untilMs` with a single one. */
  expire(untilMs: number): void {
    for (const { loginMs } of [...this.#entries.values()])
      if (loginMs <= untilMs) this.#add(ALL_USERS, loginMs);
    this.#dropCovered();
  }

  /** Returns the entries after a serial, and the serial from which to continue. */
  since(after: number, countMax = Infinity): { added: SessionRevocation[]; serial: number } {
    const added: SessionRevocation[] = [];
    if (after < this.#serial)
      for (const [id, { loginMs, serial }] of this.#entries)
        if (serial > after && added.push([id, loginMs]) >= countMax) return { added, serial };
    return { added, serial: this.#serial };
  }

  #cutoffMs(id: string): number {
    const ofUser = this.#entries.get(id.slice(0, USER_CHARS));
    return Math.max(ofUser?.loginMs ?? -1, this.#entries.get(ALL_USERS)?.loginMs ?? -1);
  }

  #add(id: string, loginMs: number): void {
    if (this.has(id, loginMs)) return;
    this.#entries.delete(id);
    this.#entries.set(id, { loginMs, serial: ++this.#serial });
  }

  #dropCovered(): void {
    for (const [id, { loginMs }] of this.#entries)
      if (id !== ALL_USERS && loginMs <= this.#cutoffMs(id.length > USER_CHARS ? id : ALL_USERS))
        this.#entries.delete(id);
  }

  /** Frees a tenth of the list, and so also ends the oldest sessions that were not revoked. */
  #shrink(): void {
    const newestFirst = () => this.since(0).added.sort((a, b) => b[1] - a[1]);
    for (const [user, entries] of Map.groupBy(newestFirst(), ([id]) => id.slice(0, USER_CHARS)))
      this.#add(user, entries[PER_USER_MAX]?.[1] ?? -1);
    this.#dropCovered();
    this.expire(newestFirst()[REVOCATIONS_MAX * 0.9]?.[1] ?? -1);
  }
}
