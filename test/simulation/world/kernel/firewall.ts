// Evaluates the agent's own plan of rules for SYNs and datagrams. Nothing removes these rules, so
// the guard is not simulated. A match or verdict that is missing here throws.
import ipaddr from "ipaddr.js";
import type { PendingConnect, SynVerdict } from "#agent/contracts/mesh/pending-connect.ts";
import * as marks from "#agent/os/sys/marks.ts";
import type { RedirectPlan } from "#agent/redirect/plan/plan.ts";
import type { Chain, Match, Verdict } from "#agent/redirect/plan/rules.ts";
import type { Machine } from "./machine.ts";
import type { End } from "./socket.ts";

export interface Packet {
  readonly protocol: "tcp" | "udp";
  readonly from: End;
  to: End;
  mark: number;
  /** The sender's, in the output hook. */
  readonly uid?: number;
  /** It arrived on loopback. */
  readonly isLoopback?: boolean;
  tproxyPort?: number;
  isUnreachable?: boolean;
}

type Hook = "output" | "prerouting";
type Outcome = "continue" | "return" | "accept" | "drop" | "hold";

const QUEUE_MARKS: Partial<Record<SynVerdict, number>> = {
  refused: marks.REFUSED_MARK,
  unreachable: marks.UNREACHABLE_MARK,
  redirect: marks.DYNAMIC_MARK,
};

const ranges = new Map<string, Map<string, boolean>>();
function isInRange(address: string, cidr: string): boolean {
  if (!cidr.includes("/") || address.startsWith("/")) return address === cidr;
  return ranges
    .getOrInsertComputed(cidr, () => new Map())
    .getOrInsertComputed(address, () => ipaddr.parse(address).match(ipaddr.parseCIDR(cidr)));
}

export class Firewall {
  /** The program that is bound to NFQUEUE. */
  queue: ((call: PendingConnect, decide: (verdict: SynVerdict) => void) => void) | undefined;
  readonly #machine: Machine;
  #plan: RedirectPlan | undefined;
  readonly #clients = new Set<string>();

  constructor(machine: Machine) {
    this.#machine = machine;
  }

  apply(plan: RedirectPlan): void {
    const chains = plan.chains.filter(({ table }) => table === "mangle" || table === "nat");
    this.#plan = { ...plan, chains };
  }

  routesLocally(address: string, mark: number): boolean {
    if (this.#plan === undefined) return false;
    if (mark === marks.APP_MARK || mark === marks.DNS_MARK) return true;
    return (mark & marks.UDP_MASK) === marks.UDP_MARK || isInRange(address, this.#plan.guard.vip4);
  }

  /** Calls `pass` with the rewritten packet, unless a rule or the queue's program drops it. */
  filter(hook: Hook, packet: Packet, pass: (packet: Packet) => void): void {
    const outcome = this.#runTable("mangle", hook, packet);
    if (outcome === "drop") return;
    const decide = (verdict: SynVerdict): void => {
      if (verdict === "silent") return;
      packet.mark = QUEUE_MARKS[verdict] ?? packet.mark;
      packet.isUnreachable = verdict === "unreachable";
      if (packet.protocol === "tcp") this.#runTable("nat", hook, packet);
      pass(packet);
    };
    const { from, to, uid } = packet;
    if (outcome !== "hold" || this.queue === undefined) decide("up");
    else this.queue({ from, to, uid, isLocal: hook === "output" }, decide);
  }

  #runTable(table: Chain["table"], hook: Hook, packet: Packet): Outcome {
    for (const chain of this.#plan?.chains ?? []) {
      if (chain.table !== table || chain.entry?.hook !== hook) continue;
      if (!this.#matchesAll(chain.entry.matches, packet)) continue;
      const outcome = this.#runChain(chain, packet);
      if (outcome !== "continue") return outcome;
    }
    return "accept";
  }

  #runChain(chain: Chain | undefined, packet: Packet): Outcome {
    for (const { matches, verdict } of chain?.rules ?? []) {
      const outcome = this.#matchesAll(matches, packet)
        ? this.#execute(verdict, packet)
        : "continue";
      if (outcome === "return") break;
      if (outcome !== "continue") return outcome;
    }
    return "continue";
  }

  #matchesAll(matches: readonly Match[], packet: Packet): boolean {
    for (const match of matches) if (!this.#matches(match, packet)) return false;
    return true;
  }

  #matches(match: Match, packet: Packet): boolean {
    switch (match.is) {
      case "protocol":
        return packet.protocol === match.protocol;
      case "owner":
        return match.owner.is === "uid" && match.owner.uid === packet.uid;
      case "to":
        return isInRange(packet.to.address, match.cidr);
      case "to_local":
      case "out_loopback":
        return this.#machine.isLocal(packet.to.address);
      case "to_ports":
      case "from_ports": {
        const { port } = match.is === "to_ports" ? packet.to : packet.from;
        return match.ports.some((range) => range[0] <= port && port <= range[1]);
      }
      case "in_set":
        return this.#isInSet(match.set, packet[match.side ?? "to"], packet.protocol);
      case "in_loopback":
        return packet.isLoopback === true;
      case "not_in_loopback":
        return packet.isLoopback !== true;
      case "marked":
        return (packet.mark & (match.mask ?? -1)) === match.mark;
      // No simulated app sends requests from a declared port, so conntrack is not needed.
      case "syn":
      case "new":
      case "original_direction":
        return true;
      case "confirmed":
      case "reply":
      case "connection_marked":
        return false;
      default:
        throw new Error(`the simulated firewall lacks the match ${match.is}`);
    }
  }

  #isInSet(set: string, { address, port }: End, protocol: string): boolean {
    const { resolvers, endpoints } = this.#plan as RedirectPlan;
    if (set === "dns") return resolvers.includes(address);
    if (set === "clients") return this.#clients.has(`${address}:${port}`);
    return endpoints.some(
      (one) => one[1] === port && one[0] === address && (one[2] ?? "tcp") === protocol,
    );
  }

  #execute(verdict: Verdict, packet: Packet): Outcome {
    switch (verdict.is) {
      case "return":
      case "accept":
      case "drop":
      case "hold":
        return verdict.is;
      case "call":
        return this.#runChain(
          this.#plan?.chains.find(({ name }) => name === verdict.chain),
          packet,
        );
      case "redirect":
      case "change_port": {
        const isOutput = verdict.is === "redirect" && packet.uid !== undefined;
        packet.to = { address: isOutput ? "127.0.0.1" : packet.to.address, port: verdict.port };
        return "accept";
      }
      case "tproxy":
        packet.tproxyPort = verdict.port;
        return "accept";
      case "mark":
        packet.mark = verdict.mark;
        return "continue";
      case "remember":
        this.#clients.add(`${packet[verdict.side].address}:${packet[verdict.side].port}`);
        return "continue";
      case "save_mark":
        return "continue";
      default:
        throw new Error(`the simulated firewall lacks the verdict ${verdict.is}`);
    }
  }
}
