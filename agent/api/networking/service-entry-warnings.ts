// Warnings about fields of a ServiceEntry that Istio accepts and does not use.
import { isUdpPort } from "#agent/api/schema/port-protocol.ts";
import type { Warning } from "./policy-warnings.ts";
import type { ServiceEntrySpec } from "./service-entry.ts";

export function serviceEntryWarnings(spec: ServiceEntrySpec): Warning[] {
  const { hosts, ports, resolution = "NONE", workloadSelector } = spec;
  const isOriginal = resolution === "NONE";
  const isWild = hosts.some((host) => host.startsWith("*"));
  const found: Warning[] = ports.flatMap((port, i): Warning[] => {
    const at = ["spec", "ports", i];
    if (isUdpPort(port) && (isOriginal || isWild))
      return [[at, "is not used, as in Istio: datagrams go to their original destination"]];
    if (!isOriginal || port.targetPort === undefined) return [];
    return [
      [
        [...at, "targetPort"],
        "is not used with resolution NONE: connections keep their original port",
      ],
    ];
  });
  if (workloadSelector === undefined) return found;
  const selector = ["spec", "workloadSelector"];
  if (isOriginal || resolution === "DYNAMIC_DNS")
    found.push([selector, `is not used with resolution ${resolution}, as in Istio`]);
  else if (Object.keys(workloadSelector.labels).length === 0)
    found.push([selector, "has no labels, so it selects every workload of the namespace"]);
  return found;
}
