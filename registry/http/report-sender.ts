// Decides whether a report with a host's certificate comes from that host, or perhaps from a copy of its machine (record 43).
// A copy can report before its session exposes it, from another of its addresses, or to another server. So the sender must show a link to the host.
import type { Timers } from "../../agent/base/clock.ts";
import type { Claimant, Seats } from "../push/seats.ts";
import type { HostRecord } from "../store/store.ts";

/** A copied machine usually opens its session within this time after its first report. */
export const COPY_SHOWS_MS = 3_000;

/** `unproven`: a copy, or the host at a new address that is not stored yet. Agents repeat such a report. */
export type Sender = "host" | "copy" | "unproven";

export interface SenderDeps {
  readonly seats: Pick<Seats, "isCopy" | "holderOf">;
  readonly timers: Timers;
  /** Another server of this mesh has a session of the host. Rejects when the store is away. */
  isElsewhere(host: string): Promise<boolean>;
}

/** `ownAddresses` of the sender are those in its report. A hostile copy can lie there, but it can also take the host's place. */
export async function senderOfReport(
  { addresses, areAddressesPinned }: Pick<HostRecord, "addresses" | "areAddressesPinned">,
  sender: Claimant,
  { seats, timers, isElsewhere }: SenderDeps,
): Promise<Sender> {
  if (seats.isCopy(sender)) return "copy";
  const { host, remoteAddress, ownAddresses = [] } = sender;
  const [home = ""] = addresses;
  if (remoteAddress === undefined || addresses.includes(remoteAddress)) return "host";
  // A stated address may be one that several machines have, such as that of a failover pair.
  if (ownAddresses.includes(home) && !areAddressesPinned) return "host";
  const holder = seats.holderOf(host);
  if (holder !== undefined) {
    const machine = machineOf(sender, holder, home);
    if (machine === "other") return "unproven";
    if (machine === "unknown" && (await provesACopy(sender, { seats, timers }))) return "copy";
    if (areAddressesPinned || addressesOf(holder, home).includes(home)) return "host";
  }
  // An agent takes a refused report to the next server, so it reaches the one with its session.
  return (await isElsewhere(host)) ? "unproven" : "host";
}

async function provesACopy(
  sender: Claimant,
  { seats, timers }: Pick<SenderDeps, "seats" | "timers">,
): Promise<boolean> {
  await new Promise<void>((resolve) => timers.after(COPY_SHOWS_MS, resolve));
  return seats.isCopy(sender);
}

/** Compares the sender with the session's machine. `unknown`: that is behind address translation, or its agent lists no addresses. */
function machineOf(sender: Claimant, holder: Claimant, home: string): "same" | "other" | "unknown" {
  const seat = holder.remoteAddress ?? home;
  const isSame =
    addressesOf(holder, home).includes(sender.remoteAddress ?? home) ||
    addressesOf(sender, home).includes(seat);
  if (isSame) return "same";
  return holder.ownAddresses?.includes(seat) === true ? "other" : "unknown";
}

/** A call by loopback comes from the host's first address. */
const addressesOf = (who: Claimant, home: string): readonly string[] => [
  who.remoteAddress ?? home,
  ...(who.ownAddresses ?? []),
];
