// Describes a connection for the record of distinct calls (agent/observe/calls/call-recorder.ts).
import type { OriginalDestination } from "#agent/base/net/net.ts";
import type { GroupCounters } from "#agent/observe/calls/call-recorder.ts";
import type { Caller } from "#agent/policy/request-view.ts";
import type { Service } from "#agent/policy/snapshot.ts";
import type { Inbound } from "./arrival.ts";
import { serviceOf } from "./destination.ts";
import type { ClientView } from "./mesh-view.ts";

type Attributes = GroupCounters["connection"];

/** `hello` is the ClientHello of a connection whose TLS the agent does not terminate. */
export function inboundConnection(
  { view, at, workload, reached, isGatewayPort, isTls, serverName }: Inbound,
  caller: Caller,
  protocol: Attributes["protocol"],
  hello?: { readonly serverName: string | undefined },
): Attributes {
  return {
    side: isGatewayPort ? "gateway" : "inbound",
    protocol,
    workload: `${workload.namespace}/${workload.name}`,
    caller: caller.identity,
    port: reached.port,
    service: view.snapshot.services[at.service ?? -1]?.host,
    isServiceNamed: reached.service !== undefined,
    source: caller.address,
    destination: reached.address,
    isTls: isTls === true || hello !== undefined,
    serverName: serverName ?? hello?.serverName ?? "",
  };
}

/** `service` is undefined for a destination that the mesh does not know. */
export function outboundConnection(
  client: ClientView,
  service: Service | undefined,
  { address, port, serverName }: OriginalDestination & { readonly serverName?: string | undefined },
  protocol: Attributes["protocol"],
): Attributes {
  const workload = client.mesh.snapshot.workloads[client.workload ?? -1];
  return {
    side: "outbound",
    protocol,
    workload: workload === undefined ? "" : `${workload.namespace}/${workload.name}`,
    caller: client.identity,
    port,
    service: service?.host,
    destination: address,
    isTls: serverName !== undefined,
    serverName: serverName ?? "",
  };
}

/** A connection to an endpoint's address. Of the services that share it, a headless one is recorded. */
export function endpointConnection(
  client: ClientView,
  dialled: number,
  original: OriginalDestination,
  protocol: Attributes["protocol"],
): Attributes {
  const { mesh } = client;
  const sharing = mesh.tables.endpointsAt(original.address, original.port, protocol === "udp");
  const services = [dialled, ...sharing].map((endpoint) =>
    serviceOf(mesh, { is: "endpoint", endpoint }),
  );
  const headless = services.find((service) => service?.instances !== undefined);
  return {
    ...outboundConnection(client, headless ?? services[0], original, protocol),
    direct: headless ? "headless" : "address",
  };
}
