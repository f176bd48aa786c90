// Logs the faults that data threads find on the network paths to peers, and reports them to
// `meshctl status` and `check`.
import type { AgentWarning } from "#agent/api/session/admin.ts";
import type { Timer, Timers } from "#agent/base/clock.ts";
import { formatList } from "#agent/base/format/list-format.ts";
import type { Log } from "#agent/base/log.ts";
import { BLACK_HOLE_MS, SMALL_MSS } from "#agent/contracts/mesh/small-mss.ts";

const LISTED_MAX = 5;

interface PathFault {
  /** How long a peer stays listed after its last report. */
  readonly listedMs: number;
  readonly logMessage: string;
  readonly logFields?: { readonly mss: number };
  /** `peers` is a formatted list, which begins with `first`. */
  warning(peers: string, first: string): AgentWarning;
}

export const BLACK_HOLE: PathFault = {
  listedMs: BLACK_HOLE_MS,
  logMessage: "path MTU black hole: large packets are lost, using small TCP segments",
  logFields: { mss: SMALL_MSS },
  warning: (peers, first) => ({
    code: "path_mtu_black_hole",
    message: `path MTU black hole towards ${peers} within the last hour; mesh connections use small segments, but large datagrams are lost`,
    hint: `lower the MTU of the interface or route, or let ICMP "packet too big" pass; measure the path with tracepath ${first}, and look for packet loss if its MTU is right`,
  }),
};

export const UDP_BLOCKED: PathFault = {
  listedMs: 600_000,
  logMessage:
    "UDP to a peer's mesh port gets no reply, although TCP does: open the port for UDP too",
  warning: (peers) => ({
    code: "udp_blocked",
    message: `UDP to ${peers} gets no reply, although TCP does, so datagrams to services there are lost`,
    hint: "allow UDP to that port and its replies, in both hosts' firewalls and between them; the next reply clears this warning",
  }),
};

/** The peers that have one kind of fault. */
export class PathReport {
  readonly #fault: PathFault;
  readonly #deps: { readonly log: Log; readonly timers: Timers };
  readonly #peers = new Map<string, Timer>();

  constructor(fault: PathFault, deps: { readonly log: Log; readonly timers: Timers }) {
    this.#fault = fault;
    this.#deps = deps;
  }

  add(address: string): void {
    const { listedMs, logMessage, logFields } = this.#fault;
    const known = this.#peers.get(address);
    if (known === undefined) this.#deps.log.warn(logMessage, { address, ...logFields });
    known?.cancel();
    this.#peers.set(
      address,
      this.#deps.timers.after(listedMs, () => this.remove(address)),
    );
  }

  remove(address: string): void {
    this.#peers.get(address)?.cancel();
    this.#peers.delete(address);
  }

  get warning(): AgentWarning | undefined {
    const all = [...this.#peers.keys()];
    const [first] = all;
    return first === undefined
      ? undefined
      : this.#fault.warning(formatList(all, LISTED_MAX), first);
  }
}
