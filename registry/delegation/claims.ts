// Finds the processes and ports that a Workload takes on each of its hosts, and compares them with a
// delegated Workload's. Pure.

import { dynamicRangesOf } from "#agent/api/ironmesh/dynamic-ports.ts";
import type { WorkloadSpec } from "#agent/api/ironmesh/workload.ts";
import { readServiceEntry, readSidecar, readWorkload } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { isInRanges } from "#agent/base/net/port-ranges.ts";
import { labelsMatch } from "#agent/policy/match/labels.ts";
import { indexer } from "#registry/model/incremental.ts";
import type { HostRecord } from "#registry/store/store.ts";

type Documents = readonly ResourceDocument[];
type Placement = { readonly [K in "hosts" | "hostSelector"]?: WorkloadSpec[K] | undefined };

const selectingIn = indexer(({ kind, metadata }: ResourceDocument) =>
  kind === "Sidecar" || kind === "ServiceEntry" ? [metadata.namespace] : [],
);

/** The ports that a ServiceEntry or a Sidecar gives to the Workloads that it selects. */
export function selectedPorts(document: ResourceDocument): number[] {
  if (document.kind === "Sidecar")
    return (readSidecar(document).ingress ?? []).map(({ port }) => port.number);
  if (document.kind !== "ServiceEntry") return [];
  const { workloadSelector, ports = [] } = readServiceEntry(document);
  return workloadSelector ? ports.map(({ number, targetPort = number }) => targetPort) : [];
}

/** The ports that the Workload gets by its labels, each with the resource that declares it. */
export const selectedPortsOf = ({ metadata }: ResourceDocument, documents: Documents) =>
  selectingIn(documents)(metadata.namespace).flatMap((source) => {
    const { workloadSelector } = (source.kind === "Sidecar" ? readSidecar : readServiceEntry)(
      source,
    );
    const isSelected = labelsMatch(workloadSelector?.labels ?? {}, metadata.labels ?? {});
    return isSelected ? selectedPorts(source).map((port) => [port, source] as const) : [];
  });

/** TCP and UDP alike. */
export function portsOf(workload: ResourceDocument, documents: Documents): number[] {
  const { services = [], ports = {} } = readWorkload(workload);
  return [
    ...services.flatMap((service) => service.ports.map((one) => one.targetPort ?? one.port)),
    ...Object.values(ports),
    ...selectedPortsOf(workload, documents).map(([port]) => port),
  ];
}

/**
 * True if a rule for a user may take processes of this selector. A container has its own rules, and a
 * cgroup precedes every user. Directories such as Active Directory ignore the case of names.
 */
export function maySelect(
  { user, container, network, cgroups }: WorkloadSpec["process"],
  isUser: (name: string) => boolean,
): boolean {
  return user === undefined ? !(container ?? network ?? cgroups) : isUser(user.toLowerCase());
}

/** What both Workloads claim if they share a host: their user's `processes`, or a port. */
export function contestedBy(
  delegated: ResourceDocument,
  other: ResourceDocument,
  documents: Documents,
): string | undefined {
  const [own, theirs] = [readWorkload(delegated), readWorkload(other)];
  if (theirs.process.user?.toLowerCase() === own.process.user?.toLowerCase()) return "processes";
  const [declared, dynamic] = [portsOf(other, documents), dynamicRangesOf(theirs.dynamicPorts)];
  const port = portsOf(delegated, documents).find(
    (one) => declared.includes(one) || isInRanges(dynamic, one),
  );
  return port === undefined ? undefined : `port ${port}`;
}

/** Like contestedBy(), and includes what only the host could rule out. */
export function mayTake(
  delegated: ResourceDocument,
  other: ResourceDocument,
  documents: Documents,
): string | undefined {
  const { process } = readWorkload(other);
  if (process.agent) return "ports"; // a gateway listens wherever a Gateway says
  return maySelect(process, () => false) ? "processes" : contestedBy(delegated, other, documents);
}

/** True if a Workload or a Delegation lists or selects the host. */
export const isPlacedOn = (
  { hosts, hostSelector }: Placement,
  { name, labels = {} }: Pick<HostRecord, "name" | "labels">,
): boolean =>
  hosts?.includes(name) === true ||
  (hostSelector !== undefined && labelsMatch(hostSelector.matchLabels, labels));
