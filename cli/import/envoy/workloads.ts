// Looks up the Workloads, ports and Gateways that a patch refers to, in the input and in the mesh.
import { ROOT_NAMESPACE } from "#agent/api/schema/constants.ts";
import { type Labels, labelsMatch } from "#agent/policy/match/labels.ts";
import type { Draft } from "./draft.ts";
import type { Patch, Workload } from "./patch.ts";

/** The Workloads that a resource in `namespace` selects with these labels. */
export const selectWorkloads = (draft: Draft, namespace: string, labels: Labels = {}): Workload[] =>
  draft
    .all("Workload")
    .filter(
      ({ metadata }) =>
        [metadata.namespace, ROOT_NAMESPACE].includes(namespace) &&
        labelsMatch(labels, metadata.labels ?? {}),
    );

/** Labels that select exactly these Workloads. They omit `version`, which changes with a release. */
export function commonLabels(
  workloads: readonly Workload[],
  namespace: string,
  draft: Draft,
): Labels | undefined {
  const shared = Object.entries(workloads[0]?.metadata.labels ?? {}).filter(
    ([name, value]) =>
      name !== "version" && workloads.every(({ metadata }) => metadata.labels?.[name] === value),
  );
  const labels = Object.fromEntries(shared);
  return shared.length > 0 && selectWorkloads(draft, namespace, labels).length === workloads.length
    ? labels
    : undefined;
}

export const portsOf = (workloads: readonly Workload[]) =>
  workloads
    .flatMap(({ spec: { services = [] } }) => services.flatMap(({ ports }) => ports))
    .map(({ port, targetPort = port, protocol }) => ({ port, targetPort, protocol }));

/** `NAMESPACE/NAME` of the Gateways that are known to select none of these Workloads. */
export const gatewaysWithout = (workloads: readonly Workload[], draft: Draft): string[] =>
  draft
    .all("Gateway")
    .filter(({ spec: { selector = {} } }) => {
      const serves = ({ metadata }: Workload) => labelsMatch(selector, metadata.labels ?? {});
      return workloads.length > 0 ? !workloads.some(serves) : draft.all("Workload").some(serves);
    })
    .map(({ metadata }) => `${metadata.namespace}/${metadata.name}`);

/** `name` can have a namespace of its own, as in a VirtualService's `gateways`. */
export const isOtherGateway = (
  { otherGateways }: Patch["filter"],
  { name, namespace }: { name: string; namespace: string },
): boolean => otherGateways.includes(name.includes("/") ? name : `${namespace}/${name}`);
