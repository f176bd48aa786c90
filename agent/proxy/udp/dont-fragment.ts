// Drops datagrams that exceed the path MTU and must not be fragmented, such as QUIC's probes
// (RFC 8899 3, RFC 9000 14).
//
// The agent cannot read the sender's IP_MTU_DISCOVER setting. So the loopback route gets the path's
// MTU, and the sender's kernel fragments whatever it may. A longer datagram that still arrives in
// one packet is a probe. Without such a limit, only QUIC's probes are known (quic-probes.ts). In any
// doubt, the datagram passes.
//
//   new --> idle --long datagram--> unlimited <--> limited --peer's datagram--> enforcing
//   any state --a datagram passes in fragments--> exempt
import {
  BASE_PLPMTU,
  type IpFields,
  type Path,
  REASSEMBLED,
  type ReplyEnds,
} from "#agent/base/net/datagrams.ts";
import { isQuicHandshake, QuicProbes } from "#agent/proxy/udp/protocols/quic-probes.ts";
import type { UdpContext } from "./udp-context.ts";

const CHECK_INTERVAL_MS = 1_000;

/** Covers one direction of one flow. */
export class DontFragment {
  readonly #udp: UdpContext;
  readonly #ends: ReplyEnds | undefined;
  readonly #endpoints: () => readonly string[];
  #state: "new" | "idle" | "unlimited" | "limited" | "enforcing" | "exempt" = "new";
  #quic: QuicProbes | undefined;
  #pathBytes = 0;
  #lastBytes = 0;
  #nextCheckMs = 0;

  /**
   * `ends` is undefined unless the sender reaches the agent over loopback. `endpoints` lists the
   * addresses that other flows to the same destination may reach.
   */
  constructor(udp: UdpContext, ends?: ReplyEnds, endpoints: () => readonly string[] = () => []) {
    this.#udp = udp;
    this.#ends = ends;
    this.#endpoints = endpoints;
  }

  /** Returns false if the sender's datagram is dropped, which is counted. */
  admits(bytes: Uint8Array, start: number, end: number, ipFields: IpFields, path: Path): boolean {
    if (this.#state === "new") this.#detectProtocol(bytes, start, end);
    const length = end - start;
    if (this.#state === "exempt" || (this.#state === "idle" && length < BASE_PLPMTU)) return true;
    // Another socket may have learned a lower MTU, and the kernel would then fragment this probe.
    const pathBytes = path.pathBytes(length > BASE_PLPMTU && length !== this.#lastBytes);
    this.#lastBytes = length;
    if (pathBytes < BASE_PLPMTU) return true;
    if (length <= pathBytes) {
      this.#quic?.onFittingDatagram();
      this.#renewLimit(pathBytes);
      return true;
    }
    const isProbe =
      (ipFields & REASSEMBLED) === 0 &&
      (this.#isEnforced(pathBytes) ||
        this.#quic?.isProbe(bytes[start] as number, length, this.#udp.proxy.context.nowMs()) ===
          true);
    // A sender with IP_PMTUDISC_DO then gets EMSGSIZE for its next datagram.
    this.#renewLimit(pathBytes);
    if (isProbe) this.#udp.drops.add("too_long");
    // The sender now relies on this length, so a later drop would stall it.
    else this.#state = "exempt";
    return !isProbe;
  }

  /** Datagrams from before the limit may still be queued. A round trip outlasts those, unless reads wait. */
  onPeerDatagram(): void {
    if (this.#state === "limited" && !this.#udp.datagrams.loopbackMtu.hasUnread)
      this.#state = "enforcing";
  }

  #detectProtocol(bytes: Uint8Array, start: number, end: number): void {
    if (isQuicHandshake(bytes, start, end)) this.#quic = new QuicProbes();
    this.#state = this.#quic === undefined && this.#ends === undefined ? "exempt" : "idle";
  }

  /** The lookup finds no socket that is bound to a device, which would have another route. */
  #isEnforced(pathBytes: number): boolean {
    if (this.#ends === undefined) return false;
    const { from, to } = this.#ends;
    return (
      this.#state === "enforcing" &&
      pathBytes >= this.#pathBytes &&
      this.#udp.datagrams.loopbackMtu.isLimited(to.address, pathBytes) &&
      this.#udp.proxy.deps.ownerOf(from, to, true) !== undefined
    );
  }

  #renewLimit(pathBytes: number): void {
    if (this.#ends === undefined) {
      this.#state = "unlimited";
      return;
    }
    const nowMs = this.#udp.proxy.context.nowMs();
    const isSame = pathBytes === this.#pathBytes;
    if (isSame && (this.#state === "unlimited" || nowMs < this.#nextCheckMs)) return;
    this.#pathBytes = pathBytes;
    this.#nextCheckMs = nowMs + CHECK_INTERVAL_MS;
    const { loopbackMtu } = this.#udp.datagrams;
    if (loopbackMtu.isLimited(this.#ends.to.address, pathBytes)) {
      if (!isSame) this.#state = "limited";
      return;
    }
    const isSet = loopbackMtu.limit(this.#ends, pathBytes, this.#endpoints());
    this.#state = isSet ? "limited" : "unlimited";
  }
}
