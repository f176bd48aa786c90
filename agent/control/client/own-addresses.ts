// Shows the config server all addresses of this host. The server accepts an address when the host's certificate calls from it, so the agent calls
// once from each. Other agents then carry traffic to every one of them.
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
/** One that does not reach the server, such as a container bridge's, is not tried all the time. */
const RETRY_POLLS = 120;

export interface OwnAddressesDeps {
  readonly timers: Timers;
  readonly log: Log;
  hostAddresses(): readonly string[];
  /** See AddressesRequest. */
  portConflicts(): readonly string[];
  /** Calls the server from that address. */
  clientFrom(localAddress: string): ServerClient;
}

export class OwnAddresses {
  readonly #deps: OwnAddressesDeps;
  #reported = "";
  #polls = 0;
  /** The server may know of some. */
  #hasPortConflicts = true;
  #timer: Timer | undefined;

  constructor(deps: OwnAddressesDeps) {
    this.#deps = deps;
  }

  /** To be called when the server is there. */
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
      const isReported = isAsKnown || (await this.#report({ addresses, taken: portConflicts }));
      this.#hasPortConflicts = portConflicts.length > 0 || !isReported;
      this.#reported = isReported ? text : "";
    }
    if (this.#timer === timer) this.start(); // unless it was stopped meanwhile
  }

  /** False: the server was reached from none of them, so it is away. */
  async #report(body: AddressesRequest): Promise<boolean> {
    let isReached = false;
    for (const address of body.addresses) {
      const response = await this.#deps.clientFrom(address).post("/v1/addresses", body);
      if (response.ok) isReached = true;
      else
        this.#deps.log.debug("the server was not called from an address of this host", {
          address,
          reason: "reason" in response.error ? response.error.reason : response.error.message,
        });
    }
    return isReached;
  }
}
