// Finds the endpoints of a service port that a user can reach, and their gateways. Pure.

import { networksOfHosts } from "#agent/api/networks.ts";
import type { ForwardedEndpoint, ForwardedService } from "#agent/api/operator/port-forward.ts";
import { isTlsPort, isUdpPort } from "#agent/api/schema/port-protocol.ts";
import { hostLabel, writeServerName } from "#agent/api/session/mesh-wire.ts";
import { formatList } from "#agent/base/format/list-format.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { HostResolver, wireName } from "#agent/policy/match/hosts.ts";
import { isExposed } from "#agent/policy/networks.ts";
import { grantIdOf } from "#registry/ca/membership-serial.ts";
import { passthroughGateways } from "#registry/model/network-gateways.ts";
import type { Publication } from "#registry/model/units.ts";

/** A client tries them in turn. */
const ENDPOINTS_MAX = 16;
const GATEWAYS_MAX = 8;

export interface ServiceQuery {
  /** A name in `namespace`, or any DNS name of the service. */
  readonly service: string;
  readonly namespace: string;
  readonly port: number;
  /** Selects one endpoint, ready or not, as `HOST[/WORKLOAD[:PORT]]`. */
  readonly endpoint?: string | undefined;
}

export interface ForwardError {
  readonly code: "no_such_service" | "no_such_port" | "no_endpoint" | "no_gateway";
  readonly message: string;
  readonly hint: string;
}

/** The errors name no other service or port, because the user may have no right to read them. */
export function findForwardedService(
  { facts, hosts }: Pick<Publication, "facts" | "hosts">,
  { service: name, namespace, port, endpoint: wanted }: ServiceQuery,
): Result<Omit<ForwardedService, "trustBundle">, ForwardError> {
  // As in a rule of that namespace, so that a writer of another one cannot take the name.
  const canonical = new HostResolver([...facts.services.values()]).resolve(name, namespace);
  const service = facts.services.get(canonical);
  if (service === undefined) {
    const hint = "check its name, and its namespace (-n)";
    return err({ code: "no_such_service", message: `no service named ${canonical}`, hint });
  }
  const declared = service.ports.find((known) => known.port === port && !isUdpPort(known));
  if (declared === undefined) {
    const hint = "write the port that the service's clients use. UDP cannot be forwarded";
    return err({ code: "no_such_port", message: `${service.host} has no TCP port ${port}`, hint });
  }
  const records = new Map(hosts.map((host) => [host.name, host]));
  const all = (facts.endpoints.get(service.host) ?? []).flatMap((endpoint) => {
    const { host, workload, namespace, serviceAccount, calledAs, hasAgent, ports } = endpoint;
    const [record, known] = [records.get(host), facts.workload(namespace, workload)];
    const to = ports.find((own) => own.port === port && own.isUdp !== true)?.targetPort;
    if (!hasAgent || record === undefined || known?.isGateway !== false || to === undefined)
      return [];
    if (!known.hosts.has(host)) return []; // the host lacks the grant
    const target = { port: to, service: calledAs ?? wireName(service), workload, namespace };
    return {
      host,
      serverName: writeServerName({ ...target, host: hostLabel(host) }),
      identity: known.identity,
      grantId: grantIdOf(record, `${namespace}/${serviceAccount}`),
      isUnready: endpoint.isUnready === true,
      names: [host, `${host}/${workload}`, `${host}/${workload}:${to}`],
    };
  });
  if (all.length === 0) {
    const message = `${service.host} has no app on a host with an agent`;
    return err({ code: "no_endpoint", message, hint: "only an agent can authorize a user" });
  }
  const candidates = all.filter(({ names }) => wanted === undefined || names.includes(wanted));
  // An endpoint with several addresses has one server name.
  const count = new Set(candidates.map(({ serverName }) => serverName)).size;
  if (wanted !== undefined && count !== 1) {
    const choices = new Set(
      (count === 0 ? all : candidates).flatMap(({ names }) => names.slice(-1)),
    );
    return err({
      code: "no_endpoint",
      message: `${service.host} has ${count || "no"} endpoints at ${JSON.stringify(wanted)}`,
      hint: `give --endpoint one of ${formatList([...choices], ENDPOINTS_MAX)}`,
    });
  }
  const resources = facts.resources.map((document) => ({ document }));
  const networks = networksOfHosts(facts.resources);
  const gateways = passthroughGateways({ resources, hosts }, networks)
    .filter(({ services }) => isExposed(services, service))
    .sort((a, b) => Number(a.isDrained ?? false) - Number(b.isDrained ?? false));
  const endpoints = candidates
    .sort((a, b) => Number(a.isUnready) - Number(b.isUnready))
    .flatMap(({ isUnready: _, names: __, ...endpoint }): ForwardedEndpoint[] => {
      const own = gateways
        .filter(({ network }) => network === networks.get(endpoint.host))
        .map(({ address, port }) => ({ address, port }));
      return own.length === 0 ? [] : [{ ...endpoint, gateways: own.slice(0, GATEWAYS_MAX) }];
    });
  if (endpoints.length === 0)
    return err({
      code: "no_gateway",
      message: `no gateway in the network of ${service.host} forwards to it`,
      hint: "an admin lists it in the hosts of a Gateway with AUTO_PASSTHROUGH: see /usr/share/doc/ironmesh/docs/tasks/port-forward.md",
    });
  const isTls = isTlsPort(declared);
  return ok({ service: service.host, isTls, endpoints: endpoints.slice(0, ENDPOINTS_MAX) });
}
