// Races the addresses of a host name while a dial is pending (RFC 8305 5). A client that sees only a
// virtual IP cannot fall back to another address itself.
//
// The dial continues, and probes run the race. No server accepts a connection that is then dropped, and
// a slow TLS handshake does not lose against another address's TCP handshake.
import type { Timer } from "#agent/base/clock.ts";
import type { Stream } from "#agent/base/net/net.ts";
import { probe } from "#agent/proxy/connection/probe.ts";
import type { ThreadContext } from "#agent/proxy/connection/thread-context.ts";
import type { Target } from "./http-upstream.ts";

/** The Connection Attempt Delay of RFC 8305 8. */
const ATTEMPT_DELAY_MS = 250;

export interface RaceDeps {
  readonly context: ThreadContext;
  /** The dial's source address. */
  readonly source: string | undefined;
  /** Set for a request on a pooled connection. The race starts only if its bytes are unacknowledged. */
  readonly pooled?: Stream;
  /** Returns the next target to probe, or undefined if none is left. */
  next(): Target | undefined;
  /** Called at most once, if another target responds before the dialled one. */
  onLost(winner: Target): void;
}

export class AddressRace {
  readonly #dialled: Target;
  readonly #deps: RaceDeps;
  readonly #cancelProbes: (() => void)[] = [];
  #timer: Timer | undefined;

  constructor(dialled: Target, deps: RaceDeps) {
    this.#dialled = dialled;
    this.#deps = deps;
    this.#timer = deps.context.deps.wheel.after(ATTEMPT_DELAY_MS, () => {
      const socket = deps.pooled?.multiplexed?.parent ?? deps.pooled;
      if (socket === undefined || socket.hasUndelivered?.(0) === true) this.#probe(dialled);
    });
  }

  cancel(): void {
    this.#timer?.cancel();
    for (const cancel of this.#cancelProbes.splice(0)) cancel();
  }

  #probe(target: Target | undefined): void {
    if (target === undefined) return;
    const { context, source, next, onLost } = this.#deps;
    const dial = target.dialOpaque;
    const { address, port } = dial.is === "plain" ? (dial.via ?? dial) : dial;
    const cancel = probe(context, { is: "plain", address, port, source }, (result) => {
      if (target === this.#dialled) {
        // A server that shuts down refuses, and still completes its requests.
        if (result === "up" || result === "refused") this.cancel();
      } else if (result === "up") {
        this.cancel();
        onLost(target);
      }
    });
    this.#cancelProbes.push(cancel);
    this.#timer = context.deps.wheel.after(ATTEMPT_DELAY_MS, () => this.#probe(next()));
  }
}
