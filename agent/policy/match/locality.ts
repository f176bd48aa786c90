// Where a workload is, as its labels say it: region, zone and subzone.
import { NETWORK } from "../../api/networks.ts";
import type { Labels } from "./labels.ts";

const [REGION, ZONE, SUBZONE] = [
  "topology.kubernetes.io/region",
  "topology.kubernetes.io/zone",
  "topology.istio.io/subzone",
] as const;
/** All in one label, which takes no slashes. */
const ISTIO_LOCALITY = "istio-locality";

/** What `locality` and `network` of an endpoint mean; subsets may choose by them. */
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

/** `REGION/ZONE/SUBZONE`; what is not known is empty. */
export function localityOf(labels: Labels): string {
  const known = new Map(Object.entries(labels));
  const [region, zone, subzone] = known.get(ISTIO_LOCALITY)?.split(".") ?? [];
  return [
    known.get(REGION) ?? region ?? "",
    known.get(ZONE) ?? zone ?? "",
    known.get(SUBZONE) ?? subzone ?? "",
  ].join("/");
}

/** With region, zone and subzone by their own labels, also where one label has them all. */
export const withTopology = (labels: Labels): Labels => ({
  ...labels,
  ...topologyLabels(localityOf(labels), undefined),
});

/** `us-west/*`, `*` and `us-west/zone1/*` hold for all below. */
export function localityMatches(pattern: string, locality: string): boolean {
  const parts = locality.split("/");
  return pattern.split("/").every((part, i) => part === "*" || part === (parts[i] ?? ""));
}
