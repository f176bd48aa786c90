// The TLS contexts that issue session tickets to external clients (docs/design/gateways.md). The
// runtime creates one ticket key for each context, and compares no server name on resumption. So
// each name has its own context, and a new context rotates the key.

import type { Timer, Timers } from "#agent/base/clock.ts";
import { FairSet } from "#agent/base/fair-set.ts";
import type { TlsContext } from "./tls-files.ts";

/** Also the longest life of a session, however often its ticket is renewed. */
export const TICKET_KEY_LIFETIME_MS = 12 * 3_600_000;
/** Clients choose the names under a wildcard. */
export const TICKET_KEYS_MAX = 2_048;

type Source = Pick<TlsContext, "digest" | "withTickets">;

interface Entry {
  readonly scope: string;
  readonly digest: string;
  readonly secureContext: unknown;
  readonly expiry: Timer;
}

export class TicketContexts {
  readonly #timers: Timers;
  readonly #byScope = new Map<string, Entry>();
  /** The names of one certificate cannot displace those of the others. */
  readonly #byDigest = new FairSet<Entry>(TICKET_KEYS_MAX);

  constructor(timers: Timers) {
    this.#timers = timers;
  }

  /**
   * Returns the runtime's context for `scope`, which is a port and a server name. Returns undefined
   * if the certificate has used its share of TICKET_KEYS_MAX.
   */
  of(scope: string, { digest, withTickets }: Source): unknown {
    const known = this.#byScope.get(scope);
    if (known?.digest === digest) return known.secureContext;
    if (known !== undefined) this.#delete(known);
    const admission = this.#byDigest.admit(digest, (entry) => entry.digest !== digest);
    if (admission === "none") return undefined;
    if (admission !== "admitted") this.#delete(admission.evict);
    const entry: Entry = {
      scope,
      digest,
      secureContext: withTickets(TICKET_KEY_LIFETIME_MS / 1_000),
      expiry: this.#timers.after(TICKET_KEY_LIFETIME_MS, () => this.#delete(entry)),
    };
    this.#byScope.set(scope, entry);
    this.#byDigest.add(digest, entry);
    return entry.secureContext;
  }

  #delete(entry: Entry): void {
    entry.expiry.cancel();
    this.#byScope.delete(entry.scope);
    this.#byDigest.delete(entry.digest, entry);
  }
}
