// Renews the lease that enables DNS capture. Each resolver's entry in a kernel set expires within
// seconds, and the main thread renews it. If that thread is late, a libc timer renews it.
// Capture therefore lasts while the process runs, and ends soon after a kill -9, a SIGSTOP or a
// hang. Data threads must not renew it, because the kernel blocks them while another program changes
// the firewall. Mesh names stay captured without the lease (guard/mesh-names.ts).
import { SLACK_MS, type Timer, type Timers } from "#agent/base/clock.ts";
import type { Log } from "#agent/base/log.ts";
import { addressBytes } from "#agent/os/loop/address.ts";
import {
  CREATE,
  encode,
  half,
  message,
  text,
  transaction,
  word,
} from "#agent/os/netlink/netfilter.ts";
import type { NetfilterStandby } from "#agent/os/netlink/netfilter-timer.ts";
import { NLM_F_REQUEST } from "#agent/os/netlink/socket.ts";
import { errnoName } from "#agent/os/sys/libc.ts";
import type { Family } from "#agent/os/sys/marks.ts";
import { setName } from "./backends/iptables.ts";
import { NFT_TABLE, nftSet } from "./backends/nft.ts";
import type { RedirectPlan } from "./plan/plan.ts";

/**
 * Lifetime of an entry, and the latest time at which the main thread renews it. ipsets accept only
 * whole seconds.
 */
export const LIFETIMES = {
  iptables: { lifetimeMs: 1_000, renewAfterMs: 500 },
  nft: { lifetimeMs: 1_800, renewAfterMs: 1_000 },
};
/**
 * The lifetime while systemd holds the DNS sockets and restarts a dead agent. It covers a restart on
 * a busy host, and is shorter than the 5 s after which libc repeats a query.
 */
const SUPERVISED_LIFETIME_MS = 4_000;
/**
 * The standby waits slightly longer than the main thread, and then renews often, because its
 * threads are also late on a starved host. It gives up after a minute, because a hung agent would
 * otherwise block every lookup of the host. A starved main thread must not reach that limit.
 */
const STANDBY = { graceMs: 50, everyMs: 250, untilMs: 60_000 };
/** The destination ports of the datagrams that renew and end the guard's lease (guard/rules/dns.ts). */
export const GUARD_LEASE_PORTS = { add: 1, delete: 2 } as const;
const DNS_PORT = half(53);
const TCP_AND_UDP = [Uint8Array.of(6), Uint8Array.of(17)];

const NFTA_SET_ELEM_TIMEOUT = 4;

const FAMILIES = ["ip", "ip6"] as const;
const INET = 1;
const NEW_ELEMENTS = (10 << 8) | 12;
const DELETE_ELEMENTS = (10 << 8) | 14;

const ADD_TO_IPSET = (6 << 8) | 9;
const DELETE_FROM_IPSET = (6 << 8) | 10;
const IN_NETWORK_ORDER = 0x4000;

export interface LeaseConfig {
  readonly backend: RedirectPlan["backend"];
  readonly resolvers: readonly string[];
  /** True if a service manager holds the DNS sockets and restarts the agent. */
  readonly isSupervised: boolean;
}

export interface LeaseDeps {
  /** Returns 0 or an errno; see NetfilterSocket. */
  readonly kernel: { send(messages: Uint8Array): number };
  /** Sends the guard a datagram for each resolver, if the guard captures DNS on this host. */
  readonly sendToGuard: (resolvers: readonly string[], port: number) => void;
  readonly standby: Pick<NetfilterStandby, "arm" | "disarm">;
  readonly timers: Timers;
  readonly log: Log;
}

export class DnsLease {
  #config: LeaseConfig;
  readonly #deps: LeaseDeps;
  /** The netlink messages of a renewal, encoded once. */
  #add: Uint8Array;
  #timer: Timer | undefined;
  #isOver = false;

  constructor(config: LeaseConfig, deps: LeaseDeps) {
    this.#config = config;
    this.#deps = deps;
    this.#add = messages(config, "add");
  }

  /**
   * Starts capturing; call it once the DNS sockets are open. A kernel error is logged, and the next
   * renewal retries.
   */
  start(): void {
    const error = this.#begin();
    if (error !== 0)
      this.#deps.log.warn("cannot start DNS capture yet; retrying", {
        error: errnoName(error),
      });
  }

  /** Switches to new resolvers. The entries of the old ones expire by themselves. */
  use(resolvers: readonly string[]): void {
    this.#configure({ resolvers });
    this.start();
  }

  /** Returns to the short lifetime, for a stop that no restart follows. */
  shorten(): void {
    this.#configure({ isSupervised: false });
    this.#begin();
  }

  #configure(change: Partial<LeaseConfig>): void {
    this.#config = { ...this.#config, ...change };
    this.#add = messages(this.#config, "add");
  }

  /**
   * Like start(), for sets that a previous agent may have left. Its lease expires soon after it
   * exits, and comparing all rules would use up part of that time.
   */
  takeOver(): void {
    this.#begin();
  }

  /**
   * Call after the rules were rebuilt, because the entries then expire sooner or are already gone.
   */
  renewNow(): void {
    this.#begin();
  }

  #begin(): number {
    this.#pause();
    if (this.#isOver || this.#add.length === 0) return 0;
    return this.#renew();
  }

  #renew(): number {
    const { timers, standby, kernel } = this.#deps;
    const { renewAfterMs } = LIFETIMES[this.#config.backend];
    this.#timer = timers.after(renewAfterMs - SLACK_MS, () => this.#renew(), SLACK_MS);
    standby.arm(this.#add, renewAfterMs + STANDBY.graceMs, STANDBY.everyMs, STANDBY.untilMs);
    this.#deps.sendToGuard(this.#config.resolvers, GUARD_LEASE_PORTS.add);
    return kernel.send(this.#add);
  }

  #pause(): void {
    this.#timer?.cancel();
    this.#deps.standby.disarm();
  }

  /**
   * Stops renewing, because a successor does that now. This holds even if this agent's resolvers
   * change while it drains.
   */
  release(): void {
    this.#isOver = true;
    this.#pause();
  }

  /** Ends the capture immediately instead of letting it expire. */
  stop(): void {
    this.release();
    this.#deps.sendToGuard(this.#config.resolvers, GUARD_LEASE_PORTS.delete);
    if (this.#add.length > 0) this.#deps.kernel.send(messages(this.#config, "delete"));
  }
}

const isOf =
  (family: Family) =>
  (address: string): boolean =>
    address.includes(":") === (family === "ip6");

function messages(
  { backend, resolvers, isSupervised }: LeaseConfig,
  verb: "add" | "delete",
): Uint8Array {
  const lifetimeMs = isSupervised ? SUPERVISED_LIFETIME_MS : LIFETIMES[backend].lifetimeMs;
  const ofFamily = FAMILIES.map((family) => ({
    family,
    addresses: resolvers.filter(isOf(family)).map(addressBytes),
  })).filter(({ addresses }) => addresses.length > 0);
  if (ofFamily.length === 0) return new Uint8Array();
  if (backend === "iptables")
    return Buffer.concat(ofFamily.map((one) => ipsetMessage(one, verb, lifetimeMs)));
  // Adding an existing element does not renew its timeout, so it is deleted and re-added in one
  // transaction. It is added first, because deleting an element that has just expired is an error.
  return transaction(
    ...ofFamily.flatMap((one) => [
      nftMessage(one, NEW_ELEMENTS),
      nftMessage(one, DELETE_ELEMENTS),
      ...(verb === "add" ? [nftMessage(one, NEW_ELEMENTS, lifetimeMs)] : []),
    ]),
  );
}

interface OfFamily {
  readonly family: Family;
  readonly addresses: readonly Uint8Array[];
}

/** linux/netfilter/nf_tables.h */
function nftMessage({ family, addresses }: OfFamily, type: number, lifetimeMs?: number): Buffer {
  const lifetime =
    lifetimeMs === undefined
      ? []
      : [[NFTA_SET_ELEM_TIMEOUT, Uint8Array.of(0, 0, 0, 0, ...word(lifetimeMs))] as const];
  const keys = addresses.flatMap((address) =>
    // Each part of a key is padded to four bytes.
    TCP_AND_UDP.map((protocol) =>
      Buffer.concat([address, protocol, Buffer.alloc(3), DNS_PORT, Buffer.alloc(2)]),
    ),
  );
  const body = [
    [1, text(NFT_TABLE.replace("inet ", ""))],
    [2, text(nftSet("dns", family))],
    [3, keys.map((key) => [1, [[1, [[1, key]]], ...lifetime]] as const)],
  ] as const;
  return message(type, NLM_F_REQUEST | CREATE, INET, body.flatMap(encode));
}

/** linux/netfilter/ipset/ip_set.h */
function ipsetMessage(
  { family, addresses }: OfFamily,
  verb: "add" | "delete",
  lifetimeMs: number,
): Buffer {
  const elements = addresses.flatMap((address) =>
    TCP_AND_UDP.map(
      (protocol) =>
        [
          7,
          [
            [1, [[(family === "ip" ? 1 : 2) | IN_NETWORK_ORDER, address]]],
            [4 | IN_NETWORK_ORDER, DNS_PORT],
            [7, protocol],
            [6 | IN_NETWORK_ORDER, word(lifetimeMs / 1_000)],
          ],
        ] as const,
    ),
  );
  const body = [
    [1, Uint8Array.of(6)], // protocol version, supported by all kernels
    [2, text(setName("dns", family))],
    [9, word(0)], // the kernel requires a line number with multiple elements
    [8, elements],
  ] as const;
  return message(
    verb === "add" ? ADD_TO_IPSET : DELETE_FROM_IPSET,
    NLM_F_REQUEST,
    0,
    body.flatMap(encode),
  );
}
