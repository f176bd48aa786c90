// DNS capture depends on a lease: each resolver's entry in the kernel's set lasts a second or two, and the main thread renews it.
// If that thread is late, a timer of libc's renews it. So the capture lasts while the process runs, and ends soon after a kill -9 or a SIGSTOP.
// Data threads must not renew it: the kernel makes them wait while another program changes the firewall.
import { SLACK_MS, type Timer, type Timers } from "../base/clock.ts";
import type { Log } from "../base/log.ts";
import { addressBytes } from "../os/loop/address.ts";
import {
  CREATE,
  encode,
  half,
  message,
  REQUEST,
  text,
  transaction,
  word,
} from "../os/netlink/netfilter.ts";
import type { NetfilterStandby } from "../os/netlink/netfilter-timer.ts";
import { errnoName } from "../os/sys/libc.ts";
import type { Family } from "../os/sys/marks.ts";
import { setName } from "./backends/iptables.ts";
import { NFT_TABLE, nftSet } from "./backends/nft.ts";
import type { RedirectPlan } from "./plan/plan.ts";

/** How long an entry lasts, and when the main thread renews it at the latest. ipsets accept only whole seconds. */
const LIFETIMES = {
  iptables: { lifetimeMs: 1_000, renewAfterMs: 500 },
  nft: { lifetimeMs: 1_800, renewAfterMs: 1_000 },
};
/** The standby waits a little longer than the main thread, and then renews often: on a starved host its own threads are late too. */
const STANDBY = { graceMs: 50, everyMs: 250 };
const DNS_PORT = half(53);
const TCP_AND_UDP = [Uint8Array.of(6), Uint8Array.of(17)];

/** NFTA_SET_ELEM_TIMEOUT */
const NFT_LIFETIME = [4, Uint8Array.of(0, 0, 0, 0, ...word(LIFETIMES.nft.lifetimeMs))] as const;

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
}

export interface LeaseDeps {
  /** Returns 0 or an errno: NetfilterSocket. */
  readonly kernel: { send(messages: Uint8Array): number };
  readonly standby: Pick<NetfilterStandby, "arm" | "disarm">;
  readonly timers: Timers;
  readonly log: Log;
}

export class DnsLease {
  readonly #backend: RedirectPlan["backend"];
  readonly #deps: LeaseDeps;
  /** Messages, written once. */
  #add: Uint8Array;
  #delete: Uint8Array;
  #timer: Timer | undefined;
  #isOver = false;

  constructor({ backend, resolvers }: LeaseConfig, deps: LeaseDeps) {
    this.#backend = backend;
    this.#deps = deps;
    this.#add = messages(backend, resolvers, "add");
    this.#delete = messages(backend, resolvers, "delete");
  }

  /** Call when the sockets are open: queries come from now on. A refusal by the kernel is told, and the next renewal tries again. */
  start(): void {
    const error = this.#begin();
    if (error !== 0)
      this.#deps.log.warn("names are not captured yet, and it is tried again", {
        error: errnoName(error),
      });
  }

  /** Elements of former ones lapse by themselves. */
  use(resolvers: readonly string[]): void {
    this.#add = messages(this.#backend, resolvers, "add");
    this.#delete = messages(this.#backend, resolvers, "delete");
    this.start();
  }

  /** As start(), where an agent before us may have left its sets. The capture lapses soon after that agent's end, and comparing all rules takes
   *  part of that time. */
  takeOver(): void {
    this.#begin();
  }

  /** The rules were made anew: what was captured lapses sooner, or lapsed with them. */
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
    const { renewAfterMs } = LIFETIMES[this.#backend];
    this.#timer = timers.after(renewAfterMs - SLACK_MS, () => this.#renew(), SLACK_MS);
    standby.arm(this.#add, renewAfterMs + STANDBY.graceMs, STANDBY.everyMs);
    return kernel.send(this.#add);
  }

  #pause(): void {
    this.#timer?.cancel();
    this.#deps.standby.disarm();
  }

  /** A successor renews it from now on, also where this agent's resolvers change while it drains. */
  release(): void {
    this.#isOver = true;
    this.#pause();
  }

  /** Ends the capture at once instead of a second or two later. */
  stop(): void {
    this.release();
    if (this.#delete.length > 0) this.#deps.kernel.send(this.#delete);
  }
}

const isOf =
  (family: Family) =>
  (address: string): boolean =>
    address.includes(":") === (family === "ip6");

function messages(
  backend: RedirectPlan["backend"],
  resolvers: readonly string[],
  verb: "add" | "delete",
): Uint8Array {
  const ofFamily = FAMILIES.map((family) => ({
    family,
    addresses: resolvers.filter(isOf(family)).map(addressBytes),
  })).filter(({ addresses }) => addresses.length > 0);
  if (ofFamily.length === 0) return new Uint8Array();
  if (backend === "iptables") return Buffer.concat(ofFamily.map((one) => ipsetMessage(one, verb)));
  // An existing element's time is not renewed by adding it: it goes and comes back in one transaction. It is added first,
  // since deleting what has just timed out is an error.
  return transaction(
    ...ofFamily.flatMap((one) => [
      nftMessage(one, NEW_ELEMENTS),
      nftMessage(one, DELETE_ELEMENTS),
      ...(verb === "add" ? [nftMessage(one, NEW_ELEMENTS, NFT_LIFETIME)] : []),
    ]),
  );
}

interface OfFamily {
  readonly family: Family;
  readonly addresses: readonly Uint8Array[];
}

/** linux/netfilter/nf_tables.h */
function nftMessage(
  { family, addresses }: OfFamily,
  type: number,
  ...lifetime: readonly (typeof NFT_LIFETIME)[]
): Buffer {
  const keys = addresses.flatMap((address) =>
    // Each part of a key fills whole words.
    TCP_AND_UDP.map((protocol) =>
      Buffer.concat([address, protocol, Buffer.alloc(3), DNS_PORT, Buffer.alloc(2)]),
    ),
  );
  const body = [
    [1, text(NFT_TABLE.replace("inet ", ""))],
    [2, text(nftSet("dns", family))],
    [3, keys.map((key) => [1, [[1, [[1, key]]], ...lifetime]] as const)],
  ] as const;
  return message(type, REQUEST | CREATE, INET, body.flatMap(encode));
}

/** linux/netfilter/ipset/ip_set.h */
function ipsetMessage({ family, addresses }: OfFamily, verb: "add" | "delete"): Buffer {
  const elements = addresses.flatMap((address) =>
    TCP_AND_UDP.map(
      (protocol) =>
        [
          7,
          [
            [1, [[(family === "ip" ? 1 : 2) | IN_NETWORK_ORDER, address]]],
            [4 | IN_NETWORK_ORDER, DNS_PORT],
            [7, protocol],
            [6 | IN_NETWORK_ORDER, word(LIFETIMES.iptables.lifetimeMs / 1_000)],
          ],
        ] as const,
    ),
  );
  const body = [
    [1, Uint8Array.of(6)], // the protocol's version, which all kernels know
    [2, text(setName("dns", family))],
    [9, word(0)], // the kernel wants a line's number beside several elements
    [8, elements],
  ] as const;
  return message(
    verb === "add" ? ADD_TO_IPSET : DELETE_FROM_IPSET,
    REQUEST,
    0,
    body.flatMap(encode),
  );
}
