// Evaluates the namespace selectors by which a Gateway API Gateway accepts routes and ListenerSets.
import type { AllowedRoutesSpec } from "#agent/api/gateway-api/gateway-api.ts";
import { type Labels, labelsMatch } from "#agent/policy/match/labels.ts";

type Namespaces = NonNullable<AllowedRoutesSpec["namespaces"]>;
type Selector = NonNullable<Namespaces["selector"]>;

/** Returns the labels of a namespace. */
export type NamespaceLabels = (namespace: string) => Labels;

/** `declared` are the Namespace resources. As in Kubernetes, none can change the label of its name. */
export function namespaceLabels(
  declared: readonly { readonly name: string; readonly labels?: Labels }[],
): NamespaceLabels {
  const byName = new Map(declared.map(({ name, labels }) => [name, labels]));
  return (name) => ({ ...byName.get(name), "kubernetes.io/metadata.name": name });
}

/** `own` is the namespace that `Same` refers to. */
export function selectsNamespace(
  { from = "Same", selector = {} }: Namespaces,
  own: string,
  namespace: string,
  labelsOf: NamespaceLabels,
): boolean {
  if (from === "Same") return namespace === own;
  return from === "All" || selects(selector, labelsOf(namespace));
}

function selects({ matchLabels = {}, matchExpressions = [] }: Selector, labels: Labels): boolean {
  return (
    labelsMatch(matchLabels, labels) &&
    matchExpressions.every(({ key, operator, values = [] }) => {
      const value = Object.hasOwn(labels, key) ? labels[key] : undefined;
      const isIn = value !== undefined && values.includes(value);
      return {
        In: isIn,
        NotIn: !isIn,
        Exists: value !== undefined,
        DoesNotExist: value === undefined,
      }[operator];
    })
  );
}
