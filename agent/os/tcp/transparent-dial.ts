// Chooses the source address for dialling a local app, so that the app sees its client's address.
// That address usually belongs to another host (ip(7), IP_TRANSPARENT; ADR 46).

import { networkInterfaces } from "node:os";
import { isIpv6Text, isLinkLocal, isLoopback } from "#agent/base/net/ip-text.ts";
import type { OriginalDestination } from "#agent/base/net/net.ts";
import { preservesSources } from "#agent/os/host/fwmark-accept.ts";
import type { Loop } from "#agent/os/loop/loop.ts";
import type { DialFrom } from "#agent/os/loop/socket.ts";
import { isLocalAddress } from "#agent/os/netlink/route.ts";
import { isBoundToDevice } from "#agent/os/netlink/socket-owner.ts";
import { APP_MARK, type Family, RESERVED_CALLER } from "#agent/os/sys/marks.ts";

/** Cache lifetime of the host's settings. They are read again at the next dial. */
const KNOWN_FOR_MS = 1_000;
/**
 * Shorter lifetime while the redirect's routes are missing. The agent is restoring them, and dials
 * must not fail for longer than that takes.
 */
const MISSING_FOR_MS = 20;
/** Maximum number of addresses cached as local or foreign. */
const REMEMBERED_MAX = 4_096;
/** Documentation addresses, which no host has (RFC 5737, RFC 3849). */
export const FOREIGN_ADDRESS = { ip: "192.0.2.1", ip6: "2001:db8::1" } as const;

/**
 * The source address that apps see:
 *   caller    the client's address
 *   reserved  a reserved address that no app trusts
 *   none      neither has a return route, because the redirect is not installed
 */
type SourceMode = "caller" | "reserved" | "none";

export class AppDials {
  readonly #loop: Loop;
  readonly #isRedirected: boolean;
  #refreshedMs = Number.NEGATIVE_INFINITY;
  #mode: Record<Family, SourceMode> = { ip: "none", ip6: "none" };
  /** The mode when all routes are installed. */
  #bestMode: SourceMode = "caller";
  readonly #own = new Map<string, boolean>();
  readonly #deviceListeners = new Map<string, boolean>();

  /** `isRedirected`: this host has a redirect, or will have it in a moment. */
  constructor(loop: Loop, isRedirected: boolean) {
    this.#loop = loop;
    this.#isRedirected = isRedirected;
  }

  /** Returns undefined if no source address works, so the app cannot be dialled now. */
  from(caller: string, port: number, app: string, mark = APP_MARK): DialFrom | undefined {
    const from = this.#source(caller, port, app, mark);
    // APP_MARK's route keeps a connection on this host, and only a non-local source implies that route.
    const staysLocal =
      (from?.isNonLocal && from.mark === APP_MARK) ||
      isLoopback(app) ||
      isLocalAddress(this.#loop, app);
    return staysLocal ? from : undefined;
  }

  /** Adapts `from` to a listener that is bound to a device. */
  forListener(from: DialFrom, app: OriginalDestination): DialFrom {
    if (from.mark !== APP_MARK || isLoopback(app.address)) return from;
    const key = `${app.address} ${app.port}`;
    const isToDevice = this.#deviceListeners.get(key) ?? isBoundToDevice(this.#loop, app);
    if (isToDevice !== undefined) this.#deviceListeners.set(key, isToDevice);
    // With the client's port, the socket would also match the client's own packets.
    return isToDevice ? { ...from, isToDevice, port: 0 } : from;
  }

  #source(caller: string, port: number, app: string, mark: number): DialFrom | undefined {
    const nowMs = this.#loop.nowMs();
    if (nowMs - this.#refreshedMs > KNOWN_FOR_MS) this.#refresh(nowMs);
    const family = isIpv6Text(app) ? "ip6" : "ip";
    const isSameFamily = isIpv6Text(caller) === isIpv6Text(app);
    const isPublished = mark !== APP_MARK;
    if (isSameFamily && this.#isOwn(caller)) return this.#ownSource(caller, app, mark);
    if (caller === app && !isPublished) {
      // The host has lost the app's address, for example while a network manager reconfigures. Used
      // as a non-local source, it would get no reply even after the address returns.
      this.#own.delete(caller);
      return undefined;
    }
    const isMissing = this.#isRedirected && this.#mode[family] !== this.#bestMode;
    if (isMissing && nowMs - this.#refreshedMs > MISSING_FOR_MS) this.#refresh(nowMs);
    const mode = this.#mode[family];
    if (mode === "caller" && isSameFamily && !isLinkLocal(caller))
      return { address: caller, port, isNonLocal: true, mark, isPublished };
    if (mode !== "none") return { address: RESERVED_CALLER[family], isNonLocal: true, isPublished };
    if (this.#isRedirected) return undefined;
    return { address: isLoopback(app) ? outwardAddress(family, app) : app };
  }

  /** If only the app's address moves to another host, unmarked packets would follow it in plaintext. */
  #ownSource(address: string, app: string, mark: number): DialFrom {
    const mayFollow = address !== app && !isLoopback(app) && mark === APP_MARK;
    return mayFollow && this.#isRedirected ? { address, mark } : { address };
  }

  #refresh(nowMs: number): void {
    this.#refreshedMs = nowMs;
    this.#own.clear();
    this.#deviceListeners.clear();
    const isAllowed = preservesSources();
    this.#bestMode = isAllowed ? "caller" : "reserved";
    this.#mode = { ip: this.#modeOf("ip", isAllowed), ip6: this.#modeOf("ip6", isAllowed) };
  }

  #modeOf(family: Family, isAllowed: boolean): SourceMode {
    if (isAllowed && isLocalAddress(this.#loop, FOREIGN_ADDRESS[family], APP_MARK)) return "caller";
    return isLocalAddress(this.#loop, RESERVED_CALLER[family]) ? "reserved" : "none";
  }

  #isOwn(address: string): boolean {
    let isOwn = this.#own.get(address);
    if (isOwn === undefined) {
      if (this.#own.size >= REMEMBERED_MAX) this.#own.clear();
      isOwn = isLocalAddress(this.#loop, address);
      this.#own.set(address, isOwn);
    }
    return isOwn;
  }
}

/** Returns a non-loopback address of this host if it has one, because an app may trust loopback. */
function outwardAddress(family: Family, app: string): string {
  const all = Object.values(networkInterfaces()).flatMap((some) => some ?? []);
  const outward = all.find(
    ({ address, internal }) =>
      !internal && isIpv6Text(address) === (family === "ip6") && !address.startsWith("fe80:"),
  );
  return outward?.address ?? app;
}
