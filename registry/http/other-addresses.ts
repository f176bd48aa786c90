// Where a host is reached beside its first address.
import { advertisableAddress } from "../catalog/addresses.ts";
import type { HostRecord } from "../store/store.ts";

/** Beside the first. */
const OTHER_ADDRESSES_MAX = 7;

/** Those that it still has, and the one that it calls from. Both it and the network must say so: a translated address is not its own, and neither is
 *  what is called from this server's own machine, where every address answers. */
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
