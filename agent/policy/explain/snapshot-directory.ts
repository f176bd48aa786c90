// Builds an explain Directory from one agent's snapshot. It has the host's own workloads with their
// policies, and the endpoints of other hosts.
import { hostIdentity } from "#agent/api/schema/spiffe.ts";
import { partnerOfHost } from "#agent/api/security/federation.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import type { Directory, ImportedService, KnownWorkload } from "./directory.ts";

export function snapshotDirectory(snapshot: Snapshot): Directory {
  const { epoch, version, trustDomain, services, host, gateways, pathNormalization } = snapshot;
  return {
    epoch,
    version,
    trustDomain,
    trustedNamespaces: snapshot.trustedNamespaces,
    partners: snapshot.partners?.map(({ name, label }) => ({ name, hasAgents: Boolean(label) })),
    imported: (service) => importedIn(snapshot, service),
    workloads: workloadsIn(snapshot),
    services,
    hosts: hostsIn(snapshot),
    backing: (service) => backing(snapshot, service),
    gatewaysBetween: (from, to) =>
      (from === host.name && snapshot.endpoints.find((one) => one.host === to)?.mesh?.gateways) ||
      [],
    compiled: (on, { namespace, name }) => {
      const workload = snapshot.workloads.find(
        (one) => one.namespace === namespace && one.name === name,
      );
      return on === host.name && workload
        ? { workload, services, gateways, pathNormalization }
        : undefined;
    },
  };
}

function importedIn(snapshot: Snapshot, host: string): ImportedService | undefined {
  const { partners, services, clusters, endpoints } = snapshot;
  const partner = partners?.find(({ name }) => name === partnerOfHost(host))?.name;
  if (partner === undefined) return undefined;
  const index = services.findIndex((one) => one.host === host);
  return {
    host,
    partner,
    ports: services[index]?.ports.map(({ port }) => port) ?? [],
    endpoints: clusters
      .flatMap((cluster) => (cluster.service === index ? cluster.endpoints : []))
      .flatMap((at) => endpoints[at]?.mesh ?? [])
      .map(({ identity, gateways = [] }) => ({ identity, addresses: gateways })),
  };
}

function workloadsIn({ workloads, endpoints, host }: Snapshot): KnownWorkload[] {
  const found = new Map<string, { known: KnownWorkload; hosts: Set<string> }>();
  for (const { namespace, name, identity } of workloads) {
    const known = { namespace, name, identity, hosts: [] };
    found.set(`${namespace}/${name}`, { known, hosts: new Set([host.name]) });
  }
  for (const { workload: name, namespace, mesh, host: at } of endpoints) {
    if (mesh === undefined || name === "") continue;
    const key = `${namespace}/${name}`;
    const known = { namespace, name, identity: mesh.identity, hosts: [] };
    const entry = found.getOrInsert(key, { known, hosts: new Set<string>() });
    if (at !== undefined) entry.hosts.add(at);
  }
  return [...found.values()].map(({ known, hosts }) => ({ ...known, hosts: [...hosts] }));
}

function hostsIn({ host, endpoints, trustDomain }: Snapshot): Directory["hosts"] {
  const addresses = new Map([[host.name, host.addresses[0]]]);
  for (const { host: name, address, mesh } of endpoints)
    if (name !== undefined && !mesh?.partner && !addresses.has(name)) addresses.set(name, address);
  return [...addresses].map(([name, address]) => ({
    name,
    identity: hostIdentity(trustDomain, name),
    address,
  }));
}

/**
 * Finds the workloads behind a service from its clusters. Local workloads count even while they
 * have no endpoint.
 */
function backing(
  { services, clusters, endpoints, workloads }: Snapshot,
  host: string,
): Set<string> {
  const names = new Set<string>();
  const index = services.findIndex((one) => one.host === host);
  for (const cluster of clusters) {
    if (cluster.service !== index) continue;
    for (const at of cluster.endpoints) {
      const endpoint = endpoints[at];
      if (endpoint?.mesh !== undefined) names.add(`${endpoint.namespace}/${endpoint.workload}`);
    }
  }
  for (const { namespace, name, ports } of workloads)
    if (ports.some((port) => port.services.some(({ service }) => service === index)))
      names.add(`${namespace}/${name}`);
  return names;
}
