// Computes a host's additional addresses, besides its primary one.
import { advertisableAddress } from "../catalog/addresses.ts";
import type { HostRecord } from "../store/store.ts";

/** Excludes the primary address. */
const OTHER_ADDRESSES_MAX = 7;

/**
 * The stored addresses that the host still has, plus the one it connects from. A new address must
 * be both reported by the host and observed as the source. That excludes NAT addresses. Requests
 * from the server's own machine prove nothing, because any address is reachable there.
 */
export function otherAddresses(
  { addresses, areAddressesPinned }: Pick<HostRecord, "addresses" | "areAddressesPinned">,
  own: readonly string[],
  { remoteAddress, isHere }: { remoteAddress: string | undefined; isHere: boolean },
): readonly string[] {
  const known = addresses.slice(1).filter((one) => areAddressesPinned || own.includes(one));
  const isProven =
    remoteAddress !== undefined &&
    own.includes(remoteAddress) &&
    advertisableAddress(remoteAddress) === remoteAddress &&
    !addresses.includes(remoteAddress) &&
    !isHere;
  return isProven ? [...known, remoteAddress].slice(0, OTHER_ADDRESSES_MAX) : known;
}
