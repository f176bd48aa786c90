// From where an app is dialled, so that it sees its caller: from the caller's own address, which mostly is another host's (ip(7),
// IP_TRANSPARENT). See docs/decisions/0046-callers-seen.md.
import { readFileSync } from "node:fs";
import { networkInterfaces } from "node:os";
import { isIpv6Text, isLinkLocal, isLoopback } from "../../base/net/ip-text.ts";
import { CALLER_SYSCTLS, pathOf } from "../host/fwmark-accept.ts";
import type { Loop } from "../loop/loop.ts";
import type { DialFrom } from "../loop/socket.ts";
import { isLocalAddress } from "../netlink/route.ts";
import { APP_MARK, type Family, RESERVED_CALLER } from "../sys/marks.ts";

/** The host's settings are read again after this time, when an app is dialled. */
const KNOWN_FOR_MS = 1_000;
/** The same while routes of the redirect are missing: the agent is restoring them, and dials must not fail for longer than that takes. */
const MISSING_FOR_MS = 20;
/** Addresses remembered as local or foreign. */
const REMEMBERED_MAX = 4_096;
/** Documentation addresses, which no host has (RFC 5737, RFC 3849). */
const ELSEWHERE = { ip: "192.0.2.1", ip6: "2001:db8::1" } as const;

/**
 * caller    apps see their callers
 * reserved  they see an address that nobody trusts
 * none      there is no way back from either: the redirect is not there
 */
type Sight = "caller" | "reserved" | "none";

export class AppDials {
  readonly #loop: Loop;
  readonly #isRedirected: boolean;
  #askedMs = Number.NEGATIVE_INFINITY;
  #sight: Record<Family, Sight> = { ip: "none", ip6: "none" };
  /** With all routes in place. */
  #bestSight: Sight = "caller";
  readonly #own = new Map<string, boolean>();

  /** `isRedirected`: this host has a redirect, or will have it in a moment. */
  constructor(loop: Loop, isRedirected: boolean) {
    this.#loop = loop;
    this.#isRedirected = isRedirected;
  }

  /** Undefined: no address will do, so the app cannot be dialled now. */
  from(caller: string, port: number, app: string, mark = APP_MARK): DialFrom | undefined {
    const nowMs = this.#loop.nowMs();
    if (nowMs - this.#askedMs > KNOWN_FOR_MS) this.#ask(nowMs);
    const family = isIpv6Text(app) ? "ip6" : "ip";
    const isSameFamily = isIpv6Text(caller) === isIpv6Text(app);
    const isPublished = mark !== APP_MARK;
    if (isSameFamily && this.#isOwn(caller)) return { address: caller };
    if (caller === app && !isPublished) {
      // The host has lost the app's address, as while a network manager reconfigures. Borrowed, it would get no answer even after its return.
      this.#own.delete(caller);
      return undefined;
    }
    const isMissing = this.#isRedirected && this.#sight[family] !== this.#bestSight;
    if (isMissing && nowMs - this.#askedMs > MISSING_FOR_MS) this.#ask(nowMs);
    const sight = this.#sight[family];
    if (sight === "caller" && isSameFamily && !isLinkLocal(caller))
      return { address: caller, port, isBorrowed: true, mark, isPublished };
    if (sight !== "none")
      return { address: RESERVED_CALLER[family], isBorrowed: true, isPublished };
    if (this.#isRedirected) return undefined;
    return { address: isLoopback(app) ? outwardAddress(family, app) : app };
  }

  #ask(nowMs: number): void {
    this.#askedMs = nowMs;
    this.#own.clear();
    const isAllowed = CALLER_SYSCTLS.every(isOn);
    this.#bestSight = isAllowed ? "caller" : "reserved";
    this.#sight = { ip: this.#sightOf("ip", isAllowed), ip6: this.#sightOf("ip6", isAllowed) };
  }

  #sightOf(family: Family, isAllowed: boolean): Sight {
    if (isAllowed && isLocalAddress(this.#loop, ELSEWHERE[family], APP_MARK)) return "caller";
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

/** A sysctl that this kernel lacks counts as on. */
function isOn(sysctl: string): boolean {
  try {
    return readFileSync(pathOf(sysctl), "latin1").trim() !== "0";
  } catch {
    return true;
  }
}

/** An app may trust loopback. Some address of this host, unless it has no other. */
function outwardAddress(family: Family, app: string): string {
  const all = Object.values(networkInterfaces()).flatMap((some) => some ?? []);
  const outward = all.find(
    ({ address, internal }) =>
      !internal && isIpv6Text(address) === (family === "ip6") && !address.startsWith("fe80:"),
  );
  return outward?.address ?? app;
}
