// Connections to hosts of other networks: a Network that dials one of their gateways instead, which reads the server name and passes the bytes on.
// TLS is with the host itself. Dials take turns among the gateways; one that is slow is overtaken by the next (RFC 8305 does so with addresses).
//
//   connecting --1 s without an answer, or failed--> the next gateway as well
//              --one is open--> the others are given up
//              --all failed--> the host counts as lost, when it happens twice in a row
import type { Clock, Timers } from "../../base/clock.ts";
import type {
  CrossNetworkHost,
  DialTarget,
  GatewayAddress,
  MeshTarget,
  Network,
  Scratch,
  Stream,
  StreamHandler,
} from "../../base/net/net.ts";
import { type CrossNetworkDeps, CrossNetworkDial } from "./cross-network-dial.ts";

/** A gateway that did not answer comes last for so long. */
export const UNAVAILABLE_MS = 10_000;
const LOST_AFTER = 2;

export interface CrossNetworkDialerDeps {
  readonly network: Network;
  readonly clock: Pick<Clock, "nowMs">;
  readonly timers: Timers;
  /** No gateway gets through to it. */
  onLost(host: string): void;
}

export class CrossNetworkDialer implements Network, CrossNetworkDeps {
  readonly scratch: Scratch;
  readonly timers: Timers;
  readonly #deps: CrossNetworkDialerDeps;
  /** By gateway, until when. */
  readonly #unavailableUntilMs = new Map<string, number>();
  /** By host, dials in a row that came to nothing. */
  readonly #failures = new Map<string, number>();
  #rotation = 0;

  constructor(deps: CrossNetworkDialerDeps) {
    this.#deps = deps;
    this.scratch = deps.network.scratch;
    this.timers = deps.timers;
  }

  dial(target: DialTarget, handler: StreamHandler): Stream {
    if (target.is !== "mesh" || target.crossNetwork === undefined)
      return this.#deps.network.dial(target, handler);
    return new CrossNetworkDial(this, target, this.#inOrder(target.crossNetwork), handler);
  }

  dialBy(target: MeshTarget, { address, port }: GatewayAddress, handler: StreamHandler): Stream {
    return this.#deps.network.dial({ ...target, address, port }, handler);
  }

  /** Each thread begins with another gateway each time; those that are away come last. */
  #inOrder({ gateways }: CrossNetworkHost): readonly GatewayAddress[] {
    this.#rotation++;
    const first = this.#rotation % Math.max(1, gateways.length);
    const rotated = [...gateways.slice(first), ...gateways.slice(0, first)];
    if (this.#unavailableUntilMs.size === 0) return rotated;
    const nowMs = this.#deps.clock.nowMs();
    const isUnavailable = (one: GatewayAddress): boolean =>
      (this.#unavailableUntilMs.get(keyOf(one)) ?? 0) > nowMs;
    return [...rotated.filter((one) => !isUnavailable(one)), ...rotated.filter(isUnavailable)];
  }

  noteGateway(gateway: GatewayAddress, isReachable: boolean): void {
    const key = keyOf(gateway);
    if (isReachable) this.#unavailableUntilMs.delete(key);
    else this.#unavailableUntilMs.set(key, this.#deps.clock.nowMs() + UNAVAILABLE_MS);
  }

  noteHost({ host }: CrossNetworkHost, isReachable: boolean): void {
    if (isReachable) {
      this.#failures.delete(host);
      return;
    }
    const failures = (this.#failures.get(host) ?? 0) + 1;
    this.#failures.set(host, failures % LOST_AFTER);
    if (failures >= LOST_AFTER) this.#deps.onLost(host);
  }
}

const keyOf = ({ address, port }: GatewayAddress): string => `${address} ${port}`;
