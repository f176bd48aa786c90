// Evaluates the namespace selectors by which a Gateway API Gateway accepts routes and ListenerSets.
import type { AllowedRoutesSpec } from "../../../api/gateway-api/gateway-api.ts";
import { type Labels, labelsMatch } from "../../match/labels.ts";

type Namespaces = NonNullable<AllowedRoutesSpec["namespaces"]>;
type Selector = NonNullable<Namespaces["selector"]>;

/** `own` is the namespace that `Same` refers to. */
export function selectsNamespace(
  { from = "Same", selector = {} }: Namespaces,
  own: string,
  namespace: string,
): boolean {
  if (from === "Same") return namespace === own;
  return from === "All" || selects(selector, { "kubernetes.io/metadata.name": namespace });
}

function selects({ matchLabels = {}, matchExpressions = [] }: Selector, labels: Labels): boolean {
  return (
    labelsMatch(matchLabels, labels) &&
    matchExpressions.every(({ key, operator, values = [] }) => {
      const value = Object.hasOwn(labels, key) ? labels[key] : undefined;
      const isIn = value !== undefined && values.includes(value);
      return { In: isIn, NotIn: !isIn, Exists: value !== undefined, DoesNotExist: !value }[
        operator
      ];
    })
  );
}
