// Reports this host's addresses and port conflicts to the config server. The server accepts an
// address when a request with the host's certificate comes from it, so the agent sends one request
// from each. The requests are independent, because some addresses never reach the server.

import type { AddressesRequest } from "#agent/api/messages/host-requests.ts";
import { ADDRESSES_MAX, PORT_CONFLICTS_MAX } from "#agent/api/session/session.ts";
import { Backoff } from "#agent/base/backoff.ts";
import type { Timer, Timers } from "#agent/base/clock.ts";
import type { Log } from "#agent/base/log.ts";
import { parseListenAddress } from "#agent/base/net/listen-address.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import { contestedAddresses } from "#agent/policy/lookup/contested-addresses.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import type { ServerClient } from "./server-client.ts";

export const POLL_INTERVAL_MS = 5_000;
const CONTESTED_INTERVAL_MS = 1_000;
/** A new address may not work until its neighbours have learned it. Each retry doubles the delay. */
const RETRY_MS_MIN = 250;
/** Everything is reported again after this many polls, in case the server's store was restored. */
const REPEAT_POLLS = 120;

export interface OwnAddressesDeps {
  readonly timers: Timers;
  readonly log: Log;
  snapshot(): Snapshot | undefined;
  hostAddresses(): readonly string[];
  /** Workload ports that another program has bound. See AddressesRequest. */
  portConflicts(): readonly string[];
  /** Returns a client that connects from that address. Undefined: the kernel selects it. */
  clientFrom(localAddress: string | undefined): ServerClient;
}

const NOTHING: AddressesRequest = { addresses: [] };

export class OwnAddresses {
  readonly #deps: OwnAddressesDeps;
  #current = NOTHING;
  /** The unfinished reports, by source address. */
  readonly #pending = new Map<string | undefined, { retry?: Timer }>();
  #polls = 0;
  readonly #task: PeriodicTask;
  #contestedTimer: Timer | undefined;
  /** Caches contestedAddresses() for the current addresses. */
  #contested = new WeakMap<Snapshot, readonly string[]>();

  constructor(deps: OwnAddressesDeps) {
    this.#deps = deps;
    this.#task = new PeriodicTask({ everyMs: POLL_INTERVAL_MS }, deps, () => this.#poll());
    this.#task.stop();
  }

  /** Call once the server is available. */
  start(): void {
    this.#task.start();
  }

  #poll(): void {
    const { addresses, portConflicts = [] } = this.#current;
    if (++this.#polls % REPEAT_POLLS === 0 && addresses.length + portConflicts.length > 1)
      this.#reset();
    this.check();
  }

  stop(): void {
    this.#task.stop();
    this.#reset();
  }

  /** Reports any change. Call it when the kernel reports a change of the host's network. */
  check(): void {
    if (this.#task.isStopped) return;
    const addresses = this.#deps.hostAddresses().slice(0, ADDRESSES_MAX);
    const portConflicts = this.#deps
      .portConflicts()
      .filter((conflict) => addresses.includes(parseListenAddress(conflict).address))
      .slice(0, PORT_CONFLICTS_MAX);
    const [before, now] = [this.#current, { addresses, portConflicts }];
    if (JSON.stringify(now) === JSON.stringify(before)) return;
    this.#current = now;
    this.#contested = new WeakMap();
    this.#proveContested();
    for (const address of before.addresses) if (!addresses.includes(address)) this.#cancel(address);
    this.#reportFrom(addresses.filter((address) => !before.addresses.includes(address)));
  }

  /**
   * After a split brain, the host with the latest proof may die without releasing the address. A
   * proof succeeds as soon as the network delivers to this host, so it is repeated without backoff.
   */
  #proveContested(): void {
    this.#contestedTimer?.cancel();
    const { addresses } = this.#current;
    if (addresses.length < 2) return;
    this.#contestedTimer = this.#deps.timers.after(CONTESTED_INTERVAL_MS, () => {
      this.#proveContested();
      const snapshot = this.#deps.snapshot();
      if (snapshot === undefined) return;
      const contested = this.#contested.get(snapshot) ?? contestedAddresses(snapshot, addresses);
      this.#contested.set(snapshot, contested);
      for (const address of contested) void this.#report(address);
    });
  }

  #reportFrom(addresses: readonly string[]): void {
    // The kernel selects a host's only address by itself.
    const sources = this.#current.addresses.length > 1 ? addresses : [];
    for (const source of [...sources, undefined]) void this.#report(source);
  }

  async #report(source: string | undefined, retries?: Backoff): Promise<void> {
    const body = this.#current;
    const attempt: { retry?: Timer } = {};
    this.#cancel(source);
    this.#pending.set(source, attempt);
    const response = await this.#deps.clientFrom(source).post("/v1/addresses", body);
    if (this.#task.isStopped) return;
    // An outdated list may have arrived after a newer one, and released the addresses that it lacks.
    if (response.ok && body !== this.#current)
      this.#reportFrom(
        this.#current.addresses.filter((address) => !body.addresses.includes(address)),
      );
    if (this.#pending.get(source) !== attempt) return;
    if (response.ok) {
      this.#pending.delete(source);
      const isServerBack = source === undefined && retries !== undefined;
      if (isServerBack) for (const other of [...this.#pending.keys()]) void this.#report(other);
      return;
    }
    const { error } = response;
    this.#deps.log.debug("cannot report this host's addresses to the config server", {
      source,
      reason: "reason" in error ? error.reason : error.message,
    });
    const maxMs = source === undefined ? POLL_INTERVAL_MS : Number.POSITIVE_INFINITY;
    const backoff = retries ?? new Backoff({ baseMs: RETRY_MS_MIN, maxMs });
    const retryMs = backoff.nextMs();
    const waitMs = error.is === "too_soon" ? error.retryAfterMs : retryMs;
    attempt.retry = this.#deps.timers.after(waitMs, () => void this.#report(source, backoff));
  }

  #cancel(source: string | undefined): void {
    this.#pending.get(source)?.retry?.cancel();
    this.#pending.delete(source);
  }

  #reset(): void {
    this.#current = NOTHING;
    this.#contestedTimer?.cancel();
    for (const source of this.#pending.keys()) this.#cancel(source);
  }
}
