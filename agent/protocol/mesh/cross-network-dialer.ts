// Connections to hosts of other networks: a Network that dials one of their gateways instead, which reads the server name and passes the bytes on.
// TLS is with the host itself. Dials take turns among the gateways; one that is slow is overtaken by the next (RFC 8305 does so with addresses).
//
//   connecting --1 s without an answer, or failed--> the next gateway as well
//              --one is open--> the others are given up
//              --all failed--> the host counts as lost, when it happens twice in a row
import type { Clock, Timers } from "../../base/clock.ts";
import type {
  DialTarget,
  FarHost,
  GatewayAddress,
  MeshTarget,
  Network,
  Scratch,
  Stream,
  StreamHandler,
} from "../../base/net/net.ts";
import { type FarAttempts, FarDial } from "./cross-network-dial.ts";

/** A gateway that did not answer comes last for so long. */
export const AWAY_MS = 10_000;
const LOST_AFTER = 2;

export interface FarDialsDeps {
  readonly network: Network;
  readonly clock: Pick<Clock, "nowMs">;
  readonly timers: Timers;
  /** No gateway gets through to it. */
  onLost(host: string): void;
}

export class FarDials implements Network, FarAttempts {
  readonly scratch: Scratch;
  readonly timers: Timers;
  readonly #deps: FarDialsDeps;
  /** By gateway, until when. */
  readonly #awayMs = new Map<string, number>();
  /** By host, dials in a row that came to nothing. */
  readonly #failures = new Map<string, number>();
  #turn = 0;

  constructor(deps: FarDialsDeps) {
    this.#deps = deps;
    this.scratch = deps.network.scratch;
    this.timers = deps.timers;
  }

  dial(target: DialTarget, handler: StreamHandler): Stream {
    if (target.is !== "mesh" || target.far === undefined)
      return this.#deps.network.dial(target, handler);
    return new FarDial(this, target, this.#inOrder(target.far), handler);
  }

  dialBy(target: MeshTarget, { address, port }: GatewayAddress, handler: StreamHandler): Stream {
    return this.#deps.network.dial({ ...target, address, port }, handler);
  }

  /** Each thread begins with another gateway each time; those that are away come last. */
  #inOrder({ gateways }: FarHost): readonly GatewayAddress[] {
    this.#turn++;
    const first = this.#turn % Math.max(1, gateways.length);
    const turned = [...gateways.slice(first), ...gateways.slice(0, first)];
    if (this.#awayMs.size === 0) return turned;
    const nowMs = this.#deps.clock.nowMs();
    const isAway = (one: GatewayAddress): boolean => (this.#awayMs.get(keyOf(one)) ?? 0) > nowMs;
    return [...turned.filter((one) => !isAway(one)), ...turned.filter(isAway)];
  }

  noteGateway(gateway: GatewayAddress, isThere: boolean): void {
    const key = keyOf(gateway);
    if (isThere) this.#awayMs.delete(key);
    else this.#awayMs.set(key, this.#deps.clock.nowMs() + AWAY_MS);
  }

  noteHost({ host }: FarHost, isThere: boolean): void {
    if (isThere) {
      this.#failures.delete(host);
      return;
    }
    const failures = (this.#failures.get(host) ?? 0) + 1;
    this.#failures.set(host, failures % LOST_AFTER);
    if (failures >= LOST_AFTER) this.#deps.onLost(host);
  }
}

const keyOf = ({ address, port }: GatewayAddress): string => `${address} ${port}`;
