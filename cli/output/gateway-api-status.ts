// Formats the status of a Gateway API resource for `get` and `describe`.
import { type Condition, type GatewayApiStatus, isNormal } from "#agent/api/gateway-api/status.ts";
import type { ListResponse } from "#agent/api/operator/operator-api.ts";
import { refOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { ParentRefSpec } from "#agent/api/schema/route-refs.ts";

export const statusIn = (
  { statuses }: ListResponse,
  document: ResourceDocument,
): GatewayApiStatus | undefined => statuses?.[refOf(document)];

/** The document as Kubernetes would show it. `meshctl apply` ignores `status`. */
export const withStatus = (
  document: ResourceDocument,
  status: GatewayApiStatus | undefined,
): object => (status === undefined ? document : { ...document, status });

/**
 * One line, such as `Accepted, ResolvedRefs=False (BackendNotFound)`. A route shows the worst state
 * among its parents.
 */
export function statusText({ conditions, parents = [] }: GatewayApiStatus): string {
  const all = conditions ?? parents.flatMap((parent) => parent.conditions);
  const texts = [...Map.groupBy(all, ({ type }) => type)].map(([type, same]) => {
    const one = same.find((it) => !isNormal(it)) ?? same.find(({ reason }) => reason !== type);
    if (one === undefined) return type;
    return `${type}${one.status === "True" ? "" : `=${one.status}`} (${one.reason})`;
  });
  return texts.join(", ") || "no parent";
}

const parentText = ({
  kind = "Gateway",
  namespace,
  name,
  sectionName,
  port,
}: ParentRefSpec): string =>
  `${kind} ${namespace === undefined ? "" : `${namespace}/`}${[name, sectionName, port].filter(Boolean).join(":")}`;

/** Every condition of the resource, its listeners and its parents. */
export function conditionTable({
  conditions = [],
  listeners = [],
  parents = [],
}: GatewayApiStatus) {
  const rowsOf = (subject: string, some: readonly Condition[]): string[][] =>
    some.map(({ type, status, reason, message }) => [subject, type, status, reason, message]);
  const rows = [
    ...rowsOf("-", conditions),
    ...listeners.flatMap(({ name, attachedRoutes, conditions: own }) =>
      rowsOf(`listener ${name} (routes: ${attachedRoutes})`, own),
    ),
    ...parents.flatMap((one) => rowsOf(parentText(one.parentRef), one.conditions)),
  ];
  return { columns: ["of", "type", "status", "reason", "message"], rows, empty: "no parent" };
}
