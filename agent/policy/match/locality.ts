// Reads a workload's locality (region, zone and subzone) from its labels, and matches locality
// patterns.
import { NETWORK } from "#agent/api/networks.ts";
import type { Labels } from "./labels.ts";

const [REGION, ZONE, SUBZONE] = [
  "topology.kubernetes.io/region",
  "topology.kubernetes.io/zone",
  "topology.istio.io/subzone",
] as const;
/** Holds all three parts, separated by dots because label values cannot contain slashes. */
const ISTIO_LOCALITY = "istio-locality";

/** Converts an endpoint's `locality` and `network` to labels, which subsets can select by. */
export function topologyLabels(locality: string | undefined, network: string | undefined): Labels {
  const [region, zone, subzone] = locality?.split("/") ?? [];
  return Object.fromEntries(
    [
      [REGION, region],
      [ZONE, zone],
      [SUBZONE, subzone],
      [NETWORK, network],
    ].filter(([, value]) => value !== undefined && value !== ""),
  );
}

/** Returns `REGION/ZONE/SUBZONE`, with unknown parts empty. */
export function localityOf(labels: Labels): string {
  const known = new Map(Object.entries(labels));
  const [region, zone, subzone] = known.get(ISTIO_LOCALITY)?.split(".") ?? [];
  return [
    known.get(REGION) ?? region ?? "",
    known.get(ZONE) ?? zone ?? "",
    known.get(SUBZONE) ?? subzone ?? "",
  ].join("/");
}

/** Adds the separate region, zone and subzone labels, even if only `istio-locality` is set. */
export const withTopology = (labels: Labels): Labels => ({
  ...labels,
  ...topologyLabels(localityOf(labels), undefined),
});

/** Patterns such as `*`, `us-west/*` and `us-west/zone1/*` match everything below them. */
export function localityMatches(pattern: string, locality: string): boolean {
  const parts = locality.split("/");
  return pattern.split("/").every((part, i) => part === "*" || part === (parts[i] ?? ""));
}
