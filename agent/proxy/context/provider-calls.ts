// Routes the agent's own requests to a MeshConfig provider: an ext_authz service or a telemetry
// collector. They go to the service's cluster under a workload's identity, so mTLS, load balancing
// and DestinationRules apply. Routes, Sidecars and Telemetry do not apply. A namespace's writer
// controls those, and could use them to forge a check's response or read its headers.
import type { Stream } from "#agent/base/net/net.ts";
import { callerOfProgram } from "#agent/proxy/connection/callers.ts";
import { unreportedHandler } from "#agent/proxy/http/handler.ts";
import { HttpConnection } from "#agent/proxy/http/http-connection.ts";
import { type ForwardPlan, plainPlan } from "#agent/proxy/http/request/traffic-plan.ts";
import type { ClientView } from "./mesh-view.ts";
import type { ProxyContext } from "./proxy-context.ts";

interface Provider {
  readonly name: string;
  readonly host: string;
  readonly port: number;
  readonly form: string;
  /** Replaces the cluster of the host and port. */
  readonly cluster?: number | undefined;
}

/**
 * Reserves capacity for one connection and returns the function that serves it, which must be
 * called at once. A string is the reason why the provider is unavailable.
 */
export function connectorToProvider(
  { context }: Pick<ProxyContext, "context">,
  client: ClientView,
  { name, host, port, form, cluster: own }: Provider,
  retry?: ForwardPlan["retry"],
  timeoutMs?: number,
): ((stream: Stream) => void) | string {
  const { tables, snapshot } = client.mesh;
  const at = tables.serviceByHost(host, port);
  const found = at && snapshot.services[at.service]?.ports[at.portIndex];
  const index = own ?? (found && tables.clusterFor(client.workload, found));
  if (index === undefined) return "its service is gone";
  const cluster = client.cluster(index);
  const plan = client.planFor(
    { ...plainPlan(name, cluster), retry, timeoutMs },
    host,
    form === "grpc",
  );
  if (!context.claimCapacity(callerOfProgram(context.shares, client)))
    return "connection limit reached";
  return (stream) => void new HttpConnection(stream, unreportedHandler(plan), context);
}
