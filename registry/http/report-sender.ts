// Decides whether a report with a host's certificate comes from that host, or perhaps from a copy of its machine (record 43).
// A copy can report before its session exposes it, from another of its addresses, or to another server. So the sender must show a link to the host.
import type { Clock, Timers } from "../../agent/base/clock.ts";
import { ipFamily } from "../../agent/base/net/ip-text.ts";
import { RETURN_MS } from "../controllers/host-addresses.ts";
import type { Candidate, CloneDetector } from "../push/clone-detector.ts";
import type { HostRecord } from "../store/store.ts";

/** A copied machine usually opens its session within this time after its first report. */
export const CLONE_APPEARS_MS = 3_000;

/** `unproven`: a copy, or the host at a new address that is not stored yet. Agents repeat such a report. */
export type Sender = "host" | "copy" | "unproven";

export interface SenderDeps {
  readonly cloneDetector: Pick<CloneDetector, "isCopy" | "holderOf">;
  readonly clock: Clock;
  readonly timers: Timers;
  /** Of this server; monotonic. */
  readonly startedMs: number;
  /** Another server of this mesh has a session of the host. Rejects when the store is away. */
  isElsewhere(host: string): Promise<boolean>;
}

/** `ownAddresses` of the sender are those in its report. A hostile copy can lie there, but it can also take the host's place. */
export async function senderOfReport(
  { addresses, areAddressesPinned }: Pick<HostRecord, "addresses" | "areAddressesPinned">,
  sender: Candidate,
  deps: SenderDeps,
): Promise<Sender> {
  const { cloneDetector, clock, startedMs, isElsewhere } = deps;
  if (cloneDetector.isCopy(sender)) return "copy";
  const { host, remoteAddress, ownAddresses = [] } = sender;
  const [home = ""] = addresses;
  if (remoteAddress === undefined || addresses.includes(remoteAddress)) return "host";
  const hasHome = ownAddresses.includes(home);
  // Several machines may have a stated address (a failover pair), or any address behind address translation. The session decides then.
  if (hasHome && ownAddresses.includes(remoteAddress) && !areAddressesPinned) return "host";
  const bySession = await senderBySession(sender, home, deps);
  if (bySession !== undefined) return bySession;
  // A load balancer may never lead the report to the server with the session.
  if (hasHome) return "host";
  // A restarted server has forgotten the copies, and they may call before their originals.
  if (clock.nowMs() - startedMs < RETURN_MS) return "unproven";
  // An agent takes a refused report to the next server, so it reaches the one with its session.
  return (await isElsewhere(host)) ? "unproven" : "host";
}

/** Undefined: this server has no session of the host, or that session may be a copy's too. */
async function senderBySession(
  sender: Candidate,
  home: string,
  { cloneDetector, timers }: SenderDeps,
): Promise<Sender | undefined> {
  const holder = cloneDetector.holderOf(sender.host);
  if (holder === undefined) return undefined;
  const machine = machineOf(sender, holder, home);
  if (machine === "other") return "unproven";
  if (machine === "unknown") {
    await new Promise<void>((resolve) => timers.after(CLONE_APPEARS_MS, resolve));
    if (cloneDetector.isCopy(sender)) return "copy";
  }
  return addressesOf(holder, home).includes(home) ? "host" : undefined;
}

/** Compares the sender with the session's machine. `unknown`: one of them may be behind address translation, or the session lists no addresses. */
function machineOf(
  sender: Candidate,
  holder: Candidate,
  home: string,
): "same" | "other" | "unknown" {
  const sessionAddress = holder.remoteAddress ?? home;
  const { remoteAddress: from = home, ownAddresses } = sender;
  if (addressesOf(holder, home).includes(from)) return "same";
  if (ownAddresses?.includes(sessionAddress))
    return ownAddresses.includes(from) ? "same" : "unknown";
  // An older agent lists no addresses, and its IPv4 is often translated where its IPv6 is not.
  if (ownAddresses === undefined && ipFamily(from) === 4 && ipFamily(sessionAddress) === 6)
    return "unknown";
  return holder.ownAddresses?.includes(sessionAddress) === true ? "other" : "unknown";
}

/** A call by loopback comes from the host's first address. */
const addressesOf = (who: Candidate, home: string): readonly string[] => [
  who.remoteAddress ?? home,
  ...(who.ownAddresses ?? []),
];
