// Chooses the source address of a connection. A program may have bound another address than the kernel would choose, and the server
// must see that address.
import { isIpv6Text, isLoopback } from "../../base/net/ip-text.ts";
import type { PlainTarget } from "../../base/net/net.ts";
import type { Loop } from "../loop/loop.ts";
import { type DialFrom, sourceTo } from "../loop/socket.ts";
import { isLocalAddress } from "../netlink/route.ts";

/** Cache lifetime. Routes and addresses rarely change. */
const KNOWN_FOR_MS = 1_000;
const REMEMBERED_MAX = 1_024;

export class OwnSources {
  readonly #loop: Loop;
  readonly #known = new Map<string, boolean>();
  #sinceMs = Number.NEGATIVE_INFINITY;

  constructor(loop: Loop) {
    this.#loop = loop;
  }

  /**
   * The address that a connection to `to` must bind. Undefined if no bind is needed, or `from`
   * belongs to a container.
   */
  find(from: string | undefined, to: string): DialFrom | undefined {
    return from !== undefined && this.#mustBind(from, to) ? { address: from } : undefined;
  }

  /** Like find(), and also binds for a privileged source port. */
  of({
    source,
    address,
    isPrivileged,
  }: Pick<PlainTarget, "source" | "address" | "isPrivileged">): DialFrom | undefined {
    const from = this.find(source, address);
    if (isPrivileged !== true || source === undefined) return from;
    // To an app on this host, a container would appear as the host's root. Other hosts see it that
    // way without the mesh too, because masquerading keeps a port privileged.
    if (!isLocalAddress(this.#loop, source) && isLocalAddress(this.#loop, address)) return from;
    return { address: from?.address ?? (isIpv6Text(address) ? "::" : "0.0.0.0"), isPrivileged };
  }

  #mustBind(from: string, to: string): boolean {
    if (isLoopback(from) || isIpv6Text(from) !== isIpv6Text(to)) return false;
    const nowMs = this.#loop.nowMs();
    if (nowMs - this.#sinceMs > KNOWN_FOR_MS || this.#known.size >= REMEMBERED_MAX) {
      this.#known.clear();
      this.#sinceMs = nowMs;
    }
    const key = `${from} ${to}`;
    let must = this.#known.get(key);
    if (must === undefined) {
      must = sourceTo(this.#loop, to) !== from && isLocalAddress(this.#loop, from);
      this.#known.set(key, must);
    }
    return must;
  }
}
