// Shows the config server all addresses of this host. The server accepts an address when the host's certificate calls from it, so the agent calls
// once from each. Other agents then carry traffic to every one of them.
import { ADDRESSES_MAX, type AddressesRequest, TAKEN_MAX } from "../../api/session/session.ts";
import type { Timer, Timers } from "../../base/clock.ts";
import type { Log } from "../../base/log.ts";
import { readPlace } from "../../base/net/listen-address.ts";
import type { ServerClient } from "./server-client.ts";

export const LOOK_EVERY_MS = 5_000;
/** One that does not reach the server, such as a container bridge's, is not tried all the time. */
const RETRY_LOOKS = 120;

export interface OwnAddressesDeps {
  readonly timers: Timers;
  readonly log: Log;
  hostAddresses(): readonly string[];
  /** See AddressesRequest. */
  taken(): readonly string[];
  /** Calls the server from that address. */
  clientFrom(localAddress: string): ServerClient;
}

export class OwnAddresses {
  readonly #deps: OwnAddressesDeps;
  #told = "";
  #looks = 0;
  /** The server may know of some. */
  #hasTaken = true;
  #timer: Timer | undefined;

  constructor(deps: OwnAddressesDeps) {
    this.#deps = deps;
  }

  /** To be called when the server is there. */
  start(): void {
    this.stop();
    this.#timer = this.#deps.timers.after(LOOK_EVERY_MS, () => void this.#look());
  }

  stop(): void {
    this.#timer?.cancel();
    this.#timer = undefined;
  }

  async #look(): Promise<void> {
    const timer = this.#timer;
    const addresses = this.#deps.hostAddresses().slice(0, ADDRESSES_MAX);
    const taken = this.#deps
      .taken()
      .filter((place) => addresses.includes(readPlace(place).address))
      .slice(0, TAKEN_MAX);
    const text = [...addresses, ...taken].join();
    if (text !== this.#told || this.#looks++ >= RETRY_LOOKS) {
      this.#looks = 0;
      const isAsKnown = addresses.length < 2 && taken.length === 0 && !this.#hasTaken;
      const isTold = isAsKnown || (await this.#tell({ addresses, taken }));
      this.#hasTaken = taken.length > 0 || !isTold;
      this.#told = isTold ? text : "";
    }
    if (this.#timer === timer) this.start(); // unless it was stopped meanwhile
  }

  /** False: the server was reached from none of them, so it is away. */
  async #tell(body: AddressesRequest): Promise<boolean> {
    let isReached = false;
    for (const address of body.addresses) {
      const answer = await this.#deps.clientFrom(address).post("/v1/addresses", body);
      if (answer.ok) isReached = true;
      else
        this.#deps.log.debug("the server was not called from an address of this host", {
          address,
          reason: "reason" in answer.error ? answer.error.reason : answer.error.message,
        });
    }
    return isReached;
  }
}
