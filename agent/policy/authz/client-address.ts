// Determines the original client address for `remoteIpBlocks` and `remote.ip`. Any client can forge
// x-forwarded-for, so only the entries of the workload's trusted proxies count. Each proxy appends
// its client's address, so with N trusted proxies the Nth entry from the end is used (Envoy:
// xff_num_trusted_hops).
import { canonicalAddress } from "#agent/policy/match/address-block.ts";
import { matchingSteps, stepsToRead } from "#agent/policy/match/matching-steps.ts";
import type { AuthzInput } from "./attributes.ts";

export const FORWARDED_FOR = "x-forwarded-for";

/** Returns x-forwarded-for as a proxy forwards it. Undefined `chain`: its client sent none. */
export const appendAddress = (chain: string | undefined, address: string): string =>
  chain === undefined ? address : `${chain},${address}`;

/**
 * Falls back to the connection's address for workloads without trusted proxies, for opaque
 * connections, and for requests that bypassed the proxies.
 */
export function clientAddress({ caller, destination, request }: AuthzInput): string {
  const { trustedProxies } = destination;
  if (trustedProxies === undefined) return caller.address;
  const chain = request?.header(FORWARDED_FOR) ?? "";
  matchingSteps.total += stepsToRead(chain);
  return addressIn(entryFromEnd(chain, trustedProxies)?.trim()) ?? caller.address;
}

/** The last entry is number 1. Does not split the chain, because the client chooses its length. */
function entryFromEnd(chain: string, number: number): string | undefined {
  let end = chain.length;
  for (let i = 1; i < number && end > 0; i++) end = chain.lastIndexOf(",", end - 1);
  return end > 0 ? chain.slice(chain.lastIndexOf(",", end - 1) + 1, end) : undefined;
}

/** Some proxies write `192.0.2.1:4711` or `[2001:db8::1]:4711`. */
function addressIn(entry: string | undefined): string | undefined {
  if (entry === undefined) return undefined;
  const [, bracketed, dotted] = /^(?:\[([^\]]*)\]|([\d.]+))(?::\d{1,5})?$/.exec(entry) ?? [];
  return canonicalAddress(bracketed ?? dotted ?? entry);
}
