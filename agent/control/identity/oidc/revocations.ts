// This host's lists of revoked sessions. It passes each entry to its data threads, stores it, and
// exchanges it with the other hosts through the config server (registry/credentials/oidc/).
import {
  REVOCATION_SYNC_MS,
  REVOCATIONS_PER_MESSAGE,
  type RevocationReply,
  type SessionRevocation,
} from "#agent/api/session/oidc.ts";
import { within } from "#agent/base/clock.ts";
import { messageOf } from "#agent/base/errors.ts";
import { KeyedRateLimiter } from "#agent/base/keyed-rate-limiter.ts";
import type { Log } from "#agent/base/log.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import type { StateFiles } from "#agent/io/state-files.ts";
import { cookieCipher } from "#agent/pki/oidc/cookie-cipher.ts";
import type { OidcPolicy } from "#agent/policy/oidc/policy.ts";
import { RevokedSessions } from "#agent/policy/oidc/revoked-sessions.ts";
import type { Session } from "#agent/policy/oidc/session.ts";
import type { SharedSessionsDeps } from "./shared-sessions.ts";

/** Further revocations wait for the next periodic exchange. */
const EARLY_SYNCS = { burst: 10, refillMs: 1_000 };
/** A request waits this long for the disk and the server. */
const WAIT_MS = 1_000;
const EXPIRY_INTERVAL_MS = 600_000;
const WARNING = {
  code: "oidc_unavailable",
  message: "cannot exchange logouts with other hosts, so a copied session cookie may still work",
  hint: "check that this host reaches a config server",
} as const;

export interface RevocationsDeps extends SharedSessionsDeps {
  readonly files: StateFiles;
  readonly log: Log;
  /** The data threads must receive these entries before any later reply. */
  onRevoked(policy: string, added: readonly SessionRevocation[]): void;
}

interface Replica {
  readonly list: RevokedSessions;
  /** The position in the server's list. */
  received: { readonly epoch: string; readonly serial: number };
  /** Serials of `list`. */
  sent: number;
  stored: number;
  expireAtMs: number;
}

export class Revocations {
  readonly task: PeriodicTask<typeof WARNING>;
  readonly #deps: RevocationsDeps;
  readonly #limiter: KeyedRateLimiter;
  /** By the policy's name. */
  readonly #replicas = new Map<string, Replica>();
  #pauseMs = REVOCATION_SYNC_MS;

  constructor(deps: RevocationsDeps) {
    this.#deps = deps;
    this.#limiter = new KeyedRateLimiter(EARLY_SYNCS, deps.clock);
    const everyMs = () => (this.#replicas.size > 0 ? this.#pauseMs : undefined);
    this.task = new PeriodicTask({ everyMs, warning: WARNING }, deps, () => this.#sync());
  }

  /** The file of a deleted policy stays, because the policy may return with the same cookie key. */
  apply(policies: readonly OidcPolicy[]): void {
    void this.store();
    const names = new Set(policies.map(({ name }) => name));
    for (const name of this.#replicas.keys()) if (!names.has(name)) this.#replicas.delete(name);
    for (const name of names) this.#replicaOf(name);
  }

  has(policy: OidcPolicy, { id, loginMs }: Session): boolean {
    return this.#replicaOf(policy.name).list.has(id, loginMs);
  }

  /** Waits briefly for the entries that this host has missed while it did not serve the policy. */
  async all(policy: OidcPolicy): Promise<SessionRevocation[]> {
    const { list, received } = this.#replicaOf(policy.name);
    if (received.epoch === "") await within(this.#deps.timers, WAIT_MS, this.task.request());
    return list.since(0).added;
  }

  /** Takes effect on this host at once. Never rejects. */
  async add(policy: OidcPolicy, { id, loginMs }: Session): Promise<void> {
    const { clock, timers } = this.#deps;
    const replica = this.#replicaOf(policy.name);
    this.#change(policy.name, replica.list, (list) => {
      list.merge([[id, loginMs]], clock.wallMs());
      if (clock.nowMs() < replica.expireAtMs) return;
      replica.expireAtMs = clock.nowMs() + EXPIRY_INTERVAL_MS;
      list.expire(clock.wallMs() - policy.lifetimeMs);
    });
    if (this.#limiter.take("") === 0)
      await within(timers, WAIT_MS, Promise.all([this.store(), this.task.request()]));
  }

  /** Writes the lists that have changed. Never rejects. */
  async store(): Promise<void> {
    const changed = [...this.#replicas].filter(([, { list, stored }]) => list.serial > stored);
    await Promise.all(
      changed.map(([policy, replica]) => {
        replica.stored = replica.list.serial;
        return this.#deps.files.store(pathOf(policy), JSON.stringify(replica.list.since(0).added));
      }),
    );
  }

  #change(policy: string, list: RevokedSessions, edit: (list: RevokedSessions) => void): void {
    const before = list.serial;
    edit(list);
    if (list.serial > before) this.#deps.onRevoked(policy, list.since(before).added);
  }

  #replicaOf(policy: string): Replica {
    const known = this.#replicas.get(policy);
    if (known !== undefined) return known;
    const { files, clock, log } = this.#deps;
    const list = new RevokedSessions();
    const file = pathOf(policy);
    try {
      if (files.has(file)) list.merge(JSON.parse(files.readSync(file)), clock.wallMs());
    } catch (cause) {
      log.warn("cannot read the stored logouts; using those of the config server", {
        file,
        reason: messageOf(cause),
      });
    }
    const replica = {
      list,
      received: { epoch: "", serial: 0 },
      sent: 0,
      stored: list.serial,
      expireAtMs: 0,
    };
    this.#replicas.set(policy, replica);
    void this.task.request();
    return replica;
  }

  async #sync(): Promise<void> {
    try {
      let hasMore = this.#replicas.size > 0;
      while (hasMore) hasMore = await this.#exchange();
    } finally {
      void this.store();
    }
  }

  /** Returns whether either side has more to send. Rejects if the server does not respond. */
  async #exchange(): Promise<boolean> {
    const { client, clock } = this.#deps;
    const countMax = REVOCATIONS_PER_MESSAGE / this.#replicas.size;
    const pages = [...this.#replicas].map(([policy, replica]) => ({
      policy,
      replica,
      ...replica.list.since(replica.sent, countMax),
    }));
    const deltas = pages.map(({ policy, replica, added }) => ({
      policy,
      ...replica.received,
      added,
    }));
    const response = await client()?.post("/v1/oidc-revocations", { deltas });
    if (response === undefined) return false;
    if (!response.ok) {
      const { error } = response;
      if (error.is === "too_soon") this.#pauseMs = error.retryAfterMs;
      throw new Error(error.is === "refused" ? error.message : error.reason);
    }
    const reply = response.value as RevocationReply;
    this.#pauseMs = reply.pauseMs;
    let hasMore = false;
    for (const { policy, epoch, serial, added } of reply.deltas) {
      const page = pages.find((sent) => sent.policy === policy);
      if (page === undefined) continue;
      const { replica } = page;
      const isLost = replica.sent > 0 && epoch !== replica.received.epoch;
      replica.sent = isLost ? 0 : page.serial;
      replica.received = { epoch, serial };
      this.#change(policy, replica.list, (list) => list.merge(added, clock.wallMs()));
      hasMore ||= isLost || Math.max(added.length, page.added.length) >= countMax;
    }
    return hasMore;
  }
}

/** A hash, because a policy's name can be too long for a file. */
const pathOf = (policy: string): string => `revoked-sessions/${cookieCipher.sha256(policy)}.json`;
