// Passes revoked sessions between the hosts of each OIDCAuthentication. The lists are only in memory:
// hosts store their own, and send them again when the epoch changes.
import { randomUUID } from "node:crypto";
import {
  REVOCATION_SYNC_MS,
  REVOCATIONS_PER_MESSAGE,
  type RevocationDelta,
  type RevocationReply,
} from "#agent/api/session/oidc.ts";
import type { Clock } from "#agent/base/clock.ts";
import { RevokedSessions } from "#agent/policy/oidc/revoked-sessions.ts";

/** All hosts together then poll at most 20 times a second. Each request costs a TLS handshake. */
const PAUSE_PER_HOST_MS = 50;
const HOST_ABSENT_MS = 600_000;

export class RevocationExchange {
  readonly #clock: Clock;
  readonly #byPolicy = new Map<string, { epoch: string; list: RevokedSessions }>();
  readonly #lastSeenMs = new Map<string, number>();

  constructor(deps: { readonly clock: Clock }) {
    this.#clock = deps.clock;
  }

  /** Adds the host's entries, and returns those after its position. The host must serve these policies. */
  sync(host: string, received: readonly RevocationDelta[]): RevocationReply {
    const nowMs = this.#clock.nowMs();
    for (const [name, seenMs] of this.#lastSeenMs.set(host, nowMs))
      if (nowMs - seenMs > HOST_ABSENT_MS) this.#lastSeenMs.delete(name);
    const countMax = REVOCATIONS_PER_MESSAGE / received.length;
    const deltas = received.map(({ policy, epoch, serial, added }) => {
      const known = this.#byPolicy.getOrInsertComputed(policy, () => ({
        epoch: randomUUID(),
        list: new RevokedSessions(),
      }));
      known.list.merge(added, this.#clock.wallMs());
      return {
        policy,
        epoch: known.epoch,
        ...known.list.since(epoch === known.epoch ? serial : 0, countMax),
      };
    });
    return {
      deltas,
      pauseMs: Math.max(REVOCATION_SYNC_MS, this.#lastSeenMs.size * PAUSE_PER_HOST_MS),
    };
  }

  /** Frees the lists of deleted policies. */
  retain(isDeclared: (policy: string) => boolean): void {
    for (const policy of this.#byPolicy.keys())
      if (!isDeclared(policy)) this.#byPolicy.delete(policy);
  }
}
