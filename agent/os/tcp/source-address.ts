// Chooses the source address of a connection. A program may have bound another address than the kernel would choose, and the server
// must see that address.
import { isIpv6Text, isLoopback } from "#agent/base/net/ip-text.ts";
import type { PlainTarget } from "#agent/base/net/net.ts";
import type { Loop } from "#agent/os/loop/loop.ts";
import { type DialFrom, sourceTo } from "#agent/os/loop/socket.ts";
import { isLocalAddress } from "#agent/os/netlink/route.ts";

/** Cache lifetime. For this long, a new stream may still join a session from a lost address. */
const KNOWN_FOR_MS = 100;
const REMEMBERED_MAX = 1_024;

export class OwnSources {
  readonly #loop: Loop;
  readonly #isLocal = new Map<string, boolean>();
  /** The kernel's source addresses, by destination. */
  readonly #defaults = new Map<string, string | undefined>();
  readonly #lastDefaults = new Map<string, string | undefined>();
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

  /** The address that a connection to `to` would have now, whether it binds or not. */
  effective(from: string | undefined, to: string): string | undefined {
    return this.find(from, to)?.address ?? this.#defaultTo(to);
  }

  /** Makes the next calls ask the kernel again. */
  expire(): void {
    this.#isLocal.clear();
    this.#defaults.clear();
  }

  #mustBind(from: string, to: string): boolean {
    if (isLoopback(from) || isIpv6Text(from) !== isIpv6Text(to)) return false;
    if (from === this.#defaultTo(to)) return false;
    const isLocal = this.#isLocal.get(from) ?? isLocalAddress(this.#loop, from);
    this.#isLocal.set(from, isLocal);
    return isLocal;
  }

  /** The kernel's choice. Without a route it is the last one, because sessions outlast an outage. */
  #defaultTo(to: string): string | undefined {
    const nowMs = this.#loop.nowMs();
    const isFull = this.#isLocal.size + this.#defaults.size >= REMEMBERED_MAX;
    if (nowMs - this.#sinceMs > KNOWN_FOR_MS || isFull) {
      this.expire();
      this.#sinceMs = nowMs;
    }
    if (this.#defaults.has(to)) return this.#defaults.get(to);
    const address = sourceTo(this.#loop, to) ?? this.#lastDefaults.get(to);
    if (this.#lastDefaults.size >= REMEMBERED_MAX) this.#lastDefaults.clear();
    this.#lastDefaults.set(to, address);
    this.#defaults.set(to, address);
    return address;
  }
}
