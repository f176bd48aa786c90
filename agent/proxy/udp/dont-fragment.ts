// Drops a local sender's datagrams that exceed the path MTU and must not be fragmented, such as
// QUIC's probes (RFC 8899 3, RFC 9000 14).
//
// The agent cannot read the sender's IP_MTU_DISCOVER setting. So the loopback route gets the path's
// MTU, and the sender's kernel fragments whatever it may. A longer datagram that still arrives in
// one packet is a probe. In any doubt, the datagram passes.
//
//   idle --long datagram--> unlimited <--> limited --peer's datagram--> enforcing
//   any state --a datagram passes in fragments--> exempt
import {
  type IpFields,
  REASSEMBLED,
  type RemoteSocket,
  type ReplyEnds,
} from "#agent/base/net/datagrams.ts";
import type { UdpContext } from "./udp-context.ts";

/** BASE_PLPMTU (RFC 8899 5.1.2). A sender confirms this length before it probes. */
const BASE_BYTES = 1_200;
const CHECK_INTERVAL_MS = 1_000;
/** The path to each costs four system calls. */
const ENDPOINTS_MAX = 64;

export type Path = Pick<RemoteSocket, "pathBytes">;

export class DontFragment {
  readonly #udp: UdpContext;
  readonly #ends: ReplyEnds;
  readonly #endpoints: () => readonly string[];
  #state: "idle" | "unlimited" | "limited" | "enforcing" | "exempt" = "idle";
  #pathBytes = 0;
  #lastBytes = 0;
  #nextCheckMs = 0;

  /** `endpoints` lists the addresses that other flows to the same destination may reach. */
  constructor(udp: UdpContext, ends: ReplyEnds, endpoints: () => readonly string[] = () => []) {
    this.#udp = udp;
    this.#ends = ends;
    this.#endpoints = endpoints;
  }

  /** Returns false if the sender's datagram is dropped, which is counted. */
  admits(length: number, ipFields: IpFields, path: Path): boolean {
    if (this.#state === "exempt" || (this.#state === "idle" && length < BASE_BYTES)) return true;
    // Another socket may have learned a lower MTU, and the kernel would then fragment this probe.
    const pathBytes = path.pathBytes(length > BASE_BYTES && length !== this.#lastBytes);
    this.#lastBytes = length;
    if (pathBytes < BASE_BYTES) return true;
    if (length <= pathBytes) {
      this.#renewLimit(pathBytes);
      return true;
    }
    if ((ipFields & REASSEMBLED) === 0 && this.#isEnforced(pathBytes)) {
      this.#udp.drops.add("too_long");
      return false;
    }
    // The sender now relies on this length, so a later drop would stall it.
    this.#state = "exempt";
    return true;
  }

  /** Datagrams from before the limit may still be queued. A round trip has outlasted those. */
  onPeerDatagram(): void {
    if (this.#state === "limited") this.#state = "enforcing";
  }

  /** The lookup finds no socket that is bound to a device, which would have another route. */
  #isEnforced(pathBytes: number): boolean {
    const { from, to } = this.#ends;
    return (
      this.#state === "enforcing" &&
      pathBytes >= this.#pathBytes &&
      this.#udp.datagrams.loopbackMtu.isLimited(to.address, pathBytes) &&
      this.#udp.proxy.deps.ownerOf(from, to, true) !== undefined
    );
  }

  #renewLimit(pathBytes: number): void {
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
    const endpoints = this.#endpoints();
    const isSet =
      endpoints.length <= ENDPOINTS_MAX && loopbackMtu.limit(this.#ends, pathBytes, endpoints);
    this.#state = isSet ? "limited" : "unlimited";
  }
}
