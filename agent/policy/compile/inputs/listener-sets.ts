// Attaches ListenerSets to the Gateways whose listeners they extend.
import type { ListenersSpec } from "#agent/api/gateway-api/gateway-api.ts";
import type { ListenerSetSpec } from "#agent/api/gateway-api/listener-set.ts";
import { type NamespaceLabels, selectsNamespace } from "./namespace-selector.ts";
import type { ProblemList } from "./rule.ts";

interface Resource<Spec> {
  readonly name: string;
  readonly namespace: string;
  readonly title: string;
  readonly spec: Spec;
}

/** A Gateway API Gateway with its ListenerSets, in order of precedence. */
export type WholeGateway = ListenersSpec & {
  readonly sets?: readonly Resource<ListenerSetSpec>[];
  /** `NAMESPACE/NAME` of Workloads behind its `addresses`. Absent: it has none, and any Workload may serve it. */
  readonly servers?: readonly string[];
};

/** A set that no Gateway accepts is dropped with a warning. */
export function withListenerSets<Gateway extends Resource<ListenersSpec>>(
  gateways: readonly Gateway[],
  sets: readonly Resource<ListenerSetSpec>[],
  labelsOf: NamespaceLabels,
  problems: Pick<ProblemList, "warn">,
): (Omit<Gateway, "spec"> & { readonly spec: WholeGateway })[] {
  const attached = new Map<Gateway, Resource<ListenerSetSpec>[]>();
  for (const set of sets) {
    const part = set.spec.parentRef;
    const { name, namespace = set.namespace } = part;
    const called = `Gateway ${namespace}/${name}`;
    const parent = gateways.find((one) => one.name === name && one.namespace === namespace);
    if (parent === undefined)
      problems.warn(set.title, "spec.parentRef.name", `means ${called}: there is none`, {
        part,
        reason: "ParentNotAccepted",
      });
    else if (acceptsSets(parent, set.namespace, labelsOf))
      attached.set(parent, [...(attached.get(parent) ?? []), set]);
    else
      problems.warn(
        set.title,
        "spec.parentRef",
        `names ${called}, which accepts no ListenerSets from namespace ${set.namespace}: allow them in its allowedListeners`,
        { part, reason: "NotAllowed" },
      );
  }
  return gateways.map((gateway) => {
    const own = attached.get(gateway);
    return own === undefined ? gateway : { ...gateway, spec: { ...gateway.spec, sets: own } };
  });
}

function acceptsSets(
  { namespace, spec }: Resource<ListenersSpec>,
  theirs: string,
  labelsOf: NamespaceLabels,
): boolean {
  const { from = "None", selector } = spec.allowedListeners?.namespaces ?? {};
  return from !== "None" && selectsNamespace({ from, selector }, namespace, theirs, labelsOf);
}
