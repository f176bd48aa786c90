// Corrects the condition Programmed with the faults that only a gateway's hosts can see.
import type { Condition, GatewayApiStatus } from "#agent/api/gateway-api/status.ts";
import {
  type GatewayHost,
  isServable,
  listenerRows,
  listenerTitle,
} from "#agent/api/operator/gateway-view.ts";
import { titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { type Cause, conditionOf } from "./conditions.ts";

interface ListenerOwner {
  readonly listeners: readonly {
    readonly name: string;
    readonly port: number;
    readonly protocol: string;
    readonly hostname?: string;
  }[];
}

/** By listenerTitle(). A listener without routes is programmed. */
export function listenerFaults(gateways: readonly GatewayHost[]): ReadonlyMap<string, Cause> {
  const faults = new Map<string, Cause>();
  for (const { host, listener, problems } of listenerRows(gateways)) {
    const fault = problems.find(
      (problem) => !isServable(problem) && problem.code !== "gateway_no_routes",
    );
    if (listener === undefined || fault === undefined) continue;
    const reason = fault.code === "gateway_port_unavailable" ? "PortUnavailable" : "Invalid";
    faults.set(listenerTitle(listener), { reason, message: `on ${host}: ${fault.message}` });
  }
  return faults;
}

/** A Gateway or ListenerSet stays programmed while one of its listeners is. */
export function withListenerFaults(
  document: ResourceDocument,
  status: GatewayApiStatus,
  faults: ReadonlyMap<string, Cause>,
): GatewayApiStatus {
  if (!status.listeners?.length) return status;
  const resource = titleOf(document);
  const byName = new Map(
    (document.spec as ListenerOwner).listeners.map(({ name, port, protocol, hostname = "*" }) => [
      name,
      faults.get(listenerTitle({ resource, port, protocol, hostnames: [hostname] })),
    ]),
  );
  const listeners = status.listeners.map((listener) => ({
    ...listener,
    conditions: withCause(listener.conditions, byName.get(listener.name)),
  }));
  const cause = listeners.some(({ conditions }) => conditions.some(isProgrammed))
    ? undefined
    : { reason: "Invalid", message: "no listener is programmed" };
  return { ...status, listeners, conditions: withCause(status.conditions ?? [], cause) };
}

const isProgrammed = ({ type, status }: Condition): boolean =>
  type === "Programmed" && status === "True";

const withCause = (conditions: readonly Condition[], cause: Cause | undefined): Condition[] =>
  conditions.map((condition) =>
    cause && isProgrammed(condition) ? conditionOf("Programmed", cause) : condition,
  );
