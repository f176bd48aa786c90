// Chooses among the ServiceEntries for one host (docs/design/policies.md). A client uses the
// entries of one namespace, and those merge.
import type { ServiceEntrySpec } from "#agent/api/networking/service-entry.ts";
import { isUdpPort } from "#agent/api/schema/port-protocol.ts";
import type { ProblemList, Rule } from "#agent/policy/compile/inputs/rule.ts";
import { isPublic, namespaceOf, visibleInOrder } from "#agent/policy/match/exported.ts";
import type { EgressHosts } from "./egress-hosts.ts";

export type Entry = Rule<ServiceEntrySpec>;

export interface Declarations {
  readonly host: string;
  /** Oldest first. */
  readonly entries: readonly Entry[];
  /** The namespace whose Workloads declare the host. They rank like a Kubernetes Service. */
  readonly owner: string | undefined;
}

/**
 * Returns the entries that a client uses: those of its own namespace, else of the owner, else of the
 * first namespace that exports one to it. A Sidecar restricts the choice if it imports any of them.
 */
export function chooseEntries(
  { host, entries, owner }: Declarations,
  client: string,
  egress: readonly EgressHosts[],
): readonly Entry[] {
  const visible = visibleInOrder(entries, client);
  const exporting = visible.map(({ namespace }) => namespace);
  const candidates = [
    ...exporting.filter((namespace) => namespace === namespaceOf(client)),
    ...(owner === undefined ? exporting : [owner]),
  ];
  const [chosen = candidates[0]] = egress.flatMap(
    (listener) =>
      candidates.find((namespace) => listener.importsService({ host, namespace })) ?? [],
  );
  return visible.filter(({ namespace }) => namespace === chosen);
}

export const resolutionOf = ({ spec }: Entry) => spec.resolution ?? "NONE";

/** A number for each port, which differs between TCP and UDP. */
export const portKey = (port: number, isUdp = false): number => (isUdp ? -port : port);

/**
 * Returns the entries that serve each port, by portKey(). The first one sets the resolution, and
 * DNS_ROUND_ROBIN has only one endpoint.
 */
export function entriesByPort(
  entries: readonly Entry[],
  problems: ProblemList,
): ReadonlyMap<number, readonly Entry[]> {
  const byPort = new Map<number, [Entry, ...Entry[]]>();
  for (const entry of entries)
    for (const [i, port] of entry.spec.ports.entries()) {
      const key = portKey(port.number, isUdpPort(port));
      const serving = byPort.get(key);
      const resolution = resolutionOf(serving?.[0] ?? entry);
      if (serving === undefined) byPort.set(key, [entry]);
      else if (resolution === resolutionOf(entry) && resolution !== "DNS_ROUND_ROBIN")
        serving.push(entry);
      else
        problems.warn(
          entry.title,
          `spec.ports[${i}]`,
          `is ignored where ${serving[0].title} is visible, which declares the same host and port with resolution ${resolution}: merge the two`,
        );
    }
  return byPort;
}

/** Returns why a public entry applies only in its own namespace, or undefined if it applies in others. */
export function shadowedReason({ entries, owner }: Declarations, entry: Entry): string | undefined {
  const { namespace, spec } = entry;
  const isShared = spec.exportTo?.some((name) => ![".", "~", namespace].includes(name));
  const effect = `so clients outside ${namespace} do not use this entry: write \`exportTo: ["."]\``;
  if (owner !== undefined)
    return owner !== namespace && (isShared || isPublic(spec.exportTo))
      ? `is a service of the Workloads in ${owner}, ${effect}`
      : undefined;
  if (!isPublic(spec.exportTo)) return undefined;
  const first = entries.find((other) => isPublic(other.spec.exportTo)) ?? entry;
  return first.namespace === namespace
    ? undefined
    : `is already declared by ${first.title}, which is older, or first by name, ${effect}`;
}
