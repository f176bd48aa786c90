// Decides whether a report with a host's certificate comes from that host or from a clone of its
// machine (ADR 43). A clone can report before its session exposes it, from another of its
// addresses, or to another server. So the sender must show a link to the host.
import { type Clock, sleep, type Timers } from "#agent/base/clock.ts";
import type { Candidate, CloneDetector } from "#registry/push/clone-detector.ts";
import type { HostRecord } from "#registry/store/store.ts";
import { RETURN_MS } from "./host-addresses.ts";

/**
 * A clone of a machine's memory has the original's process id. It usually opens its session within
 * this time after its first report.
 */
export const CLONE_APPEARS_MS = 3_000;

/**
 * `unproven`: a clone, or the host at a new address that is not stored yet. Agents retry such a
 * report.
 */
export type Sender = "host" | "clone" | "unproven";

export interface SenderDeps {
  readonly cloneDetector: Pick<CloneDetector, "isCopy" | "holderOf">;
  readonly clock: Clock;
  readonly timers: Timers;
  /** This server's start time, on the monotonic clock. */
  readonly startedMs: number;
  /** Whether another server has a session with the host. Rejects if the store is unavailable. */
  isElsewhere(host: string): Promise<boolean>;
}

/**
 * Classifies the sender, whose `ownAddresses` come from its report. A hostile clone can lie about
 * them, but it could also take over the host's session.
 */
export async function senderOfReport(
  { addresses, areAddressesPinned }: Pick<HostRecord, "addresses" | "areAddressesPinned">,
  sender: Candidate,
  deps: SenderDeps,
): Promise<Sender> {
  const { cloneDetector, clock, startedMs, isElsewhere } = deps;
  if (cloneDetector.isCopy(sender)) return "clone";
  const { host, remoteAddress, ownAddresses = [] } = sender;
  const [home = ""] = addresses;
  const holder = cloneDetector.holderOf(host);
  // Behind one NAT address, only the process id tells two machines apart.
  const isBesideHolder = remoteAddress !== undefined && holder?.remoteAddress === remoteAddress;
  if (isBesideHolder && holder.processId !== sender.processId) return "unproven";
  if (remoteAddress === undefined || addresses.includes(remoteAddress)) return "host";
  const hasHome = ownAddresses.includes(home);
  // Several machines may share a pinned address (a failover pair), or any address behind NAT. Then
  // the session decides.
  if (hasHome && ownAddresses.includes(remoteAddress) && !areAddressesPinned) return "host";
  const bySession = await senderBySession(sender, home, deps);
  if (bySession !== undefined) return bySession;
  // A load balancer may never route the report to the server that has the session.
  if (hasHome) return "host";
  // A restarted server has forgotten the clones, and they may connect before their originals.
  if (clock.nowMs() - startedMs < RETURN_MS) return "unproven";
  // An agent retries a rejected report at the next server, so it reaches the one with its session.
  return (await isElsewhere(host)) ? "unproven" : "host";
}

/** Undefined: this server has no session with the host, or that session may also be a clone's. */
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
    if (holder.processId !== sender.processId) return "unproven";
    await sleep(timers, CLONE_APPEARS_MS);
    if (cloneDetector.isCopy(sender)) return "clone";
  }
  return addressesOf(holder, home).includes(home) ? "host" : undefined;
}

/**
 * Compares the sender with the session's machine. `unknown`: one of them may be behind NAT, or the
 * session lists no addresses.
 */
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
  return holder.ownAddresses?.includes(sessionAddress) === true ? "other" : "unknown";
}

/** A loopback connection counts as coming from the host's primary address. */
const addressesOf = (who: Candidate, home: string): readonly string[] => [
  who.remoteAddress ?? home,
  ...(who.ownAddresses ?? []),
];
