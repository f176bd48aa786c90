// Where a request began: `remoteIpBlocks` and `remote.ip`. Anybody can write an x-forwarded-for, so it is believed only as far as the
// workload says how many proxies stand before it. Each of them adds the address that it was called from, so the first trusted one wrote
// the entry that is as far from the end. (Envoy: xff_num_trusted_hops.)
import { canonicalAddress } from "../match/address-block.ts";
import type { AuthzInput } from "./attributes.ts";

export const FORWARDED_FOR = "x-forwarded-for";

/** The connection's own address for workloads without trusted proxies, for opaque connections, and for requests that came past the proxies. */
export function clientAddress({ caller, destination, request }: AuthzInput): string {
  const { trustedProxies } = destination;
  if (trustedProxies === undefined) return caller.address;
  const chain = request?.header(FORWARDED_FOR)?.split(",") ?? [];
  return addressIn(chain.at(-trustedProxies)?.trim()) ?? caller.address;
}

/** Some proxies write `192.0.2.1:4711` or `[2001:db8::1]:4711`. */
function addressIn(entry: string | undefined): string | undefined {
  if (entry === undefined) return undefined;
  const [, bracketed, dotted] = /^(?:\[([^\]]*)\]|([\d.]+))(?::\d{1,5})?$/.exec(entry) ?? [];
  return canonicalAddress(bracketed ?? dotted ?? entry);
}
