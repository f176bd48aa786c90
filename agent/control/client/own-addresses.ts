// Reports this host's addresses and port conflicts to the config server. The server accepts an
// address when a request with the host's certificate comes from it, so the agent sends one request
// from each. The requests are independent, because some addresses never reach the server.
// For those, a second request asks the server for a witness.

import type { AddressesRequest } from "#agent/api/messages/host-requests.ts";
import type { AgentWarning } from "#agent/api/session/admin.ts";
import {
  ADDRESSES_MAX,
  type AddressesResponse,
  PORT_CONFLICTS_MAX,
} from "#agent/api/session/session.ts";
import { Backoff } from "#agent/base/backoff.ts";
import type { Timer, Timers } from "#agent/base/clock.ts";
import { formatList } from "#agent/base/format/list-format.ts";
import type { Log } from "#agent/base/log.ts";
import { parseListenAddress } from "#agent/base/net/listen-address.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import { contestedAddresses } from "#agent/policy/lookup/contested-addresses.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import type { RequestFailure, ServerClient } from "./server-client.ts";

export const POLL_INTERVAL_MS = 5_000;
const CONTESTED_INTERVAL_MS = 1_000;
/** A new address may not work until its neighbours have learned it. Each retry doubles the delay. */
const RETRY_MS_MIN = 250;
/** Below RETRY_MS_MIN, because a retry cancels it. */
const WITNESS_DELAY_MS = 200;
/** Everything is reported again after this many polls, in case the server's store was restored. */
const REPEAT_POLLS = 120;
/** A new address has this many polls for its proof, before the agent warns. */
const PROOF_POLLS = 2;
const LISTED_MAX = 4;

export interface OwnAddressesDeps {
  readonly timers: Timers;
  readonly log: Log;
  snapshot(): Snapshot | undefined;
  hostAddresses(): readonly string[];
  /** The host's addresses on its container bridges, which other hosts do not dial. */
  bridgeAddresses(): readonly string[];
  /** Workload ports that another program has bound. See AddressesRequest. */
  portConflicts(): readonly string[];
  /** Returns a client that connects from that address. Undefined: the kernel selects it. */
  clientFrom(localAddress: string | undefined): ServerClient;
}

const NOTHING: AddressesRequest = { addresses: [] };

type Response = Awaited<ReturnType<ServerClient["post"]>>;
interface Attempt {
  retry?: Timer;
  witness?: Timer;
}

const verifies = (response: Response, address: string): boolean =>
  response.ok &&
  (response.value as Partial<AddressesResponse>).addresses?.includes(address) === true;

export class OwnAddresses {
  readonly #deps: OwnAddressesDeps;
  #current = NOTHING;
  /** The unfinished reports, by source address. */
  readonly #pending = new Map<string | undefined, Attempt>();
  #polls = 0;
  /** The addresses of the server's latest response. */
  #verified: readonly string[] | undefined;
  /** The other addresses, each with the poll that first saw it. Undefined: it is a bridge's. */
  #unverified = new Map<string, number | undefined>();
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
    const unverified = this.#deps
      .hostAddresses()
      .filter(
        (address) => this.#verified?.includes(address) === false && this.#pending.has(address),
      );
    const firstPollOf = (address: string): number | undefined => {
      if (this.#unverified.has(address)) return this.#unverified.get(address);
      return this.#deps.bridgeAddresses().includes(address) ? undefined : this.#polls;
    };
    this.#unverified = new Map(unverified.map((address) => [address, firstPollOf(address)]));
  }

  /** Other hosts do not redirect traffic to an address that the server has not accepted. */
  get warning(): AgentWarning | undefined {
    const addresses = [...this.#unverified].flatMap(([address, firstPoll = this.#polls]) =>
      this.#polls - firstPoll >= PROOF_POLLS ? address : [],
    );
    if (addresses.length === 0) return undefined;
    const { workloads = [] } = this.#deps.snapshot() ?? {};
    if (!workloads.some(({ ports }) => ports.some(({ mtls }) => mtls !== "disable")))
      return undefined;
    return {
      code: "address_unverified",
      message: `the config server has not verified ${formatList(addresses, LISTED_MAX)}, so members that dial such an address send plaintext`,
      hint: "call this host's services by name, or let another member exchange datagrams with that address",
    };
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
      const contested = this.#contested.getOrInsertComputed(snapshot, () =>
        contestedAddresses(snapshot, addresses),
      );
      for (const address of contested) void this.#report(address);
    });
  }

  #reportFrom(addresses: readonly string[]): void {
    // The kernel selects a host's only address by itself.
    const sources = this.#current.addresses.length > 1 ? addresses : [];
    for (const source of [...sources, undefined]) void this.#report(source);
  }

  async #report(source: string | undefined, retries?: Backoff): Promise<void> {
    const attempt: Attempt = {};
    this.#cancel(source);
    this.#pending.set(source, attempt);
    const isDialled = source !== undefined && !this.#deps.bridgeAddresses().includes(source);
    // A request from a second subnet usually gets no reply, so the witness does not wait for its end.
    if (isDialled)
      attempt.witness = this.#deps.timers.after(
        WITNESS_DELAY_MS,
        () => void this.#askForWitness(source, attempt),
      );
    const response = await this.#post(source);
    if (this.#pending.get(source) !== attempt) return;
    if (isDialled ? verifies(response, source) : response.ok) {
      this.#cancel(source);
      const isServerBack = source === undefined && retries !== undefined;
      if (isServerBack) for (const other of [...this.#pending.keys()]) void this.#report(other);
      return;
    }
    const error = response.ok ? undefined : response.error;
    attempt.retry = this.#retryLater(source, error, retries);
  }

  async #askForWitness(address: string, attempt: Attempt): Promise<void> {
    const response = await this.#post(undefined, { needsWitness: address });
    if (verifies(response, address) && this.#pending.get(address) === attempt)
      this.#cancel(address);
  }

  #retryLater(source: string | undefined, error?: RequestFailure, retries?: Backoff): Timer {
    if (error !== undefined)
      this.#deps.log.debug("cannot report this host's addresses to the config server", {
        source,
        reason: "reason" in error ? error.reason : error.message,
      });
    const maxMs = source === undefined ? POLL_INTERVAL_MS : Number.POSITIVE_INFINITY;
    const backoff = retries ?? new Backoff({ baseMs: RETRY_MS_MIN, maxMs });
    const retryMs = backoff.nextMs();
    const waitMs = error?.is === "too_soon" ? error.retryAfterMs : retryMs;
    return this.#deps.timers.after(waitMs, () => void this.#report(source, backoff));
  }

  async #post(source: string | undefined, more?: Partial<AddressesRequest>): Promise<Response> {
    const body = this.#current;
    const response = await this.#deps
      .clientFrom(source)
      .post("/v1/addresses", { ...body, ...more });
    if (response.ok) this.#verified = (response.value as Partial<AddressesResponse>).addresses;
    // An outdated list may have arrived after a newer one, and released the addresses that it lacks.
    if (response.ok && body !== this.#current && !this.#task.isStopped)
      this.#reportFrom(
        this.#current.addresses.filter((address) => !body.addresses.includes(address)),
      );
    return response;
  }

  #cancel(source: string | undefined): void {
    this.#pending.get(source)?.retry?.cancel();
    this.#pending.get(source)?.witness?.cancel();
    this.#pending.delete(source);
  }

  #reset(): void {
    this.#current = NOTHING;
    this.#contestedTimer?.cancel();
    for (const source of this.#pending.keys()) this.#cancel(source);
  }
}
