// ztunnel tunnels every connection to an endpoint's address, also to SSH or a gateway. A ServiceEntry
// with that address and the resolution NONE takes precedence, and restores the direct connection
// (docs/design/sources.md). Pure.
import { OWNER_LABEL } from "./service-entry.ts";

export type PassthroughEntry = ReturnType<typeof buildPassthroughEntries>[number];

/**
 * Returns one entry for each /24, because Istio allows 256 addresses, and none may move between
 * entries. `retainedIn` returns the further addresses that an entry must not lose yet.
 */
export function buildPassthroughEntries(
  addresses: readonly string[],
  namespace: string,
  meshId: string,
  retainedIn: (name: string) => readonly string[],
) {
  const bySubnet = Map.groupBy(addresses, (address) => address.replace(/\.\d+$/, ""));
  return [...bySubnet].map(([subnet, members]) => {
    // No service's entry has a dot after `ironmesh`.
    const name = `ironmesh.hosts-${subnet.replace(/\W/g, "-")}-${meshId}`;
    return {
      apiVersion: "networking.istio.io/v1",
      kind: "ServiceEntry",
      metadata: { name, labels: { [OWNER_LABEL]: meshId, "istio.io/use-waypoint": "none" } },
      spec: {
        hosts: [`${name}.${namespace}.invalid`],
        addresses: [...new Set([...members, ...retainedIn(name)])].sort(),
        resolution: "NONE",
        // Hides the entry from sidecars and gateways. ztunnel ignores this field.
        exportTo: ["~"],
      },
    };
  });
}
