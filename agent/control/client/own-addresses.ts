// Reports this host's addresses and port conflicts to the config server. The server accepts an
// address when a request with the host's certificate comes from it, so the agent sends one request
// from each. Other agents then send traffic to all of them.
import {
  ADDRESSES_MAX,
  type AddressesRequest,
  PORT_CONFLICTS_MAX,
} from "../../api/session/session.ts";
import type { Timer, Timers } from "../../base/clock.ts";
import type { Log } from "../../base/log.ts";
import { parseListenAddress } from "../../base/net/listen-address.ts";
import type { ServerClient } from "./server-client.ts";

export const POLL_INTERVAL_MS = 5_000;
/**
 * Polls between retries for an address that cannot reach the server, such as a container bridge's.
 */
const RETRY_POLLS = 120;

export interface OwnAddressesDeps {
  readonly timers: Timers;
  readonly log: Log;
  hostAddresses(): readonly string[];
  /** Workload ports that another program has bound. See AddressesRequest. */
  portConflicts(): readonly string[];
  /** Returns a client that connects from that address. */
  clientFrom(localAddress: string): ServerClient;
}

export class OwnAddresses {
  readonly #deps: OwnAddressesDeps;
  #reported = "";
  #polls = 0;
  /** True if the server may still have port conflicts on record. */
  #hasPortConflicts = true;
  #timer: Timer | undefined;

  constructor(deps: OwnAddressesDeps) {
    this.#deps = deps;
  }

  /** Call once the server is available. */
  start(): void {
    this.stop();
    this.#timer = this.#deps.timers.after(POLL_INTERVAL_MS, () => void this.#poll());
  }

  stop(): void {
    this.#timer?.cancel();
    this.#timer = undefined;
  }

  async #poll(): Promise<void> {
    const timer = this.#timer;
    const addresses = this.#deps.hostAddresses().slice(0, ADDRESSES_MAX);
    const portConflicts = this.#deps
      .portConflicts()
      .filter((conflict) => addresses.includes(parseListenAddress(conflict).address))
      .slice(0, PORT_CONFLICTS_MAX);
    const text = [...addresses, ...portConflicts].join();
    if (text !== this.#reported || this.#polls++ >= RETRY_POLLS) {
      this.#polls = 0;
      const isAsKnown =
        addresses.length < 2 && portConflicts.length === 0 && !this.#hasPortConflicts;
      const isReported = isAsKnown || (await this.#report({ addresses, portConflicts }));
      this.#hasPortConflicts = portConflicts.length > 0 || !isReported;
      this.#reported = isReported ? text : "";
    }
    if (this.#timer === timer) this.start(); // unless it was stopped meanwhile
  }

  /** Resolves to false if no address reached the server, which means that it is unavailable. */
  async #report(body: AddressesRequest): Promise<boolean> {
    let isReached = false;
    for (const address of body.addresses) {
      const response = await this.#deps.clientFrom(address).post("/v1/addresses", body);
      if (response.ok) isReached = true;
      else
        this.#deps.log.debug("cannot reach the config server from a local address", {
          address,
          reason: "reason" in response.error ? response.error.reason : response.error.message,
        });
    }
    return isReached;
  }
}
