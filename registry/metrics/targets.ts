// Prometheus HTTP service discovery (prometheus.io/docs/prometheus/latest/http_sd): one target for
// each member host. The list comes only from the store. So all servers return the same list, a dead
// host stays in it, and no host can name a third party.
import { isIpv6Text } from "#agent/base/net/ip-text.ts";
import type { AddressBlocks } from "#agent/policy/match/address-block.ts";
import type { HostRecord } from "#registry/store/store.ts";

export interface TargetGroup {
  readonly targets: readonly string[];
  readonly labels: { readonly [name: string]: string };
}

export interface TargetQuery {
  readonly port: number;
  readonly path: string;
  /** A host's address within these blocks is preferred. */
  readonly network: AddressBlocks;
}

/** Host labels, which only operators set. */
const ADDRESS_LABEL = "ironmesh.dev/metrics-address";
const SCRAPE_LABEL = "prometheus.io/scrape";

export function targetsOf(
  hosts: readonly HostRecord[],
  { port, path, network }: TargetQuery,
): TargetGroup[] {
  return hosts.flatMap(({ name, addresses, labels = {}, group }): TargetGroup[] => {
    const address =
      labels[ADDRESS_LABEL] || (addresses.find((one) => network.has(one)) ?? addresses[0]);
    if (address === undefined || labels[SCRAPE_LABEL] === "false") return [];
    const meta = Object.entries(labels).map(([key, value]) => [
      `__meta_ironmesh_label_${key.replaceAll(/\W/g, "_")}`,
      value,
    ]);
    return [
      {
        targets: [`${isIpv6Text(address) ? `[${address}]` : address}:${port}`],
        // Use the name, so that the host's series survive a change of address.
        labels: {
          instance: name,
          __metrics_path__: path,
          __meta_ironmesh_group: group?.name ?? "",
          ...Object.fromEntries(meta),
        },
      },
    ];
  });
}
