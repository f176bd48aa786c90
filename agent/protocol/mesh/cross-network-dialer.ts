// A Network for hosts in other networks. It dials one of their gateways instead, which routes by
// SNI and passes the bytes through, so TLS is end to end. Gateways are used round robin, and a slow
// one is raced against the next, like addresses in RFC 8305 (Happy Eyeballs).
//
//   connecting --no response in 1 s, or failed--> also dial the next gateway
//              --one is open--> the others are aborted
//              --all failed--> the host counts as lost, if that happens twice in a row
import type { Clock, Timers } from "#agent/base/clock.ts";
import type {
  CrossNetworkHost,
  DialTarget,
  GatewayAddress,
  MeshTarget,
  Network,
  Scratch,
  Stream,
  StreamHandler,
} from "#agent/base/net/net.ts";
import { type CrossNetworkDeps, CrossNetworkDial } from "./cross-network-dial.ts";

/** An unresponsive gateway is tried last for this long. */
export const UNAVAILABLE_MS = 10_000;
const LOST_AFTER = 2;

export interface CrossNetworkDialerDeps {
  readonly network: Network;
  readonly clock: Pick<Clock, "nowMs">;
  readonly timers: Timers;
  /** Called when no gateway can reach the host. */
  onLost(host: string): void;
}

export class CrossNetworkDialer implements Network, CrossNetworkDeps {
  readonly scratch: Scratch;
  readonly timers: Timers;
  readonly #deps: CrossNetworkDialerDeps;
  /** For each unavailable gateway, the time until which it is tried last. */
  readonly #unavailableUntilMs = new Map<string, number>();
  /** Consecutive failed dials, by host. */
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

  /** Rotates the first gateway with each dial, per thread. Unavailable gateways come last. */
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
