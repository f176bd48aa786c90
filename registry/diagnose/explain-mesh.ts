// The mesh-wide directory for operators' `explain` queries. It resolves identities from resources
// and grants, and compiles a workload's policies as its host's agent would.

import { hostIdentity } from "#agent/api/schema/spiffe.ts";
import type { MeshSettings } from "#agent/api/session/session.ts";
import { compileWorkloadsOf } from "#agent/policy/compile/compile.ts";
import { PortAllocator, SlotAllocator } from "#agent/policy/compile/inputs/allocators.ts";
import type { Directory } from "#agent/policy/explain/directory.ts";
import { SLOTS_MAX } from "#registry/changes/compile-hosts.ts";
import type { MeshIndex } from "#registry/model/mesh-index.ts";
import type { Publication } from "#registry/model/units.ts";

/** The directory for one config version. Each host is compiled on first use and then cached. */
export function meshDirectory(publication: Publication, mesh: MeshSettings): Directory {
  const { facts, hosts, position } = publication;
  const { trustDomain } = mesh;
  const compiled = new Map<string, ReturnType<typeof compileWorkloadsOf>>();
  return {
    ...position,
    trustDomain,
    workloads: [...facts.workloads].map((one) => ({ ...one, hosts: one.declaredOn })),
    services: [...facts.services.values()],
    hosts: hosts.map(({ name, addresses }) => ({
      name,
      identity: hostIdentity(trustDomain, name),
      address: addresses[0],
    })),
    trustedNamespaces: facts.pods.trustedNamespaces,
    podsBehind: (service) => facts.pods.behind(service),
    backing: (service) => backing(facts, service),
    gatewaysBetween: (from, to) => publication.networks.gatewaysBetween(from, to),
    compiled: (host, { namespace, name }) => {
      const known = compiled.getOrInsertComputed(host, () => compileFor(publication, mesh, host));
      const workload = known.workloads.find(
        (one) => one.namespace === namespace && one.name === name,
      );
      return workload && { ...known, workload };
    },
  };
}

function backing(facts: MeshIndex, service: string): Set<string> {
  const names = new Set<string>();
  for (const { hasAgent, namespace, workload } of facts.endpointsOf(service))
    if (hasAgent) names.add(`${namespace}/${workload}`);
  for (const { namespace, name, services } of facts.workloads)
    if (services.includes(service)) names.add(`${namespace}/${name}`);
  return names;
}

const compileFor = (publication: Publication, mesh: MeshSettings, name: string) =>
  compileWorkloadsOf({
    ...publication.position,
    mesh,
    host: {
      name,
      addresses: publication.hosts.find((host) => host.name === name)?.addresses ?? [],
    },
    resources: publication.resourcesFor(name),
    services: [...publication.facts.services.values()],
    endpoints: publication.facts.endpoints,
    slots: new SlotAllocator(0, SLOTS_MAX).draft(),
    ports: new PortAllocator().draft(),
  });
