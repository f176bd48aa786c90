// The mesh-wide directory for operators' `explain` queries. It resolves identities from resources
// and grants, and compiles a workload's policies as its host's agent would.

import { networksOfHosts } from "#agent/api/networks.ts";
import { qualifiedNameOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { hostIdentity } from "#agent/api/schema/spiffe.ts";
import { carriesPartner } from "#agent/api/security/federation.ts";
import type { MeshSettings } from "#agent/api/session/session.ts";
import { compileWorkloadsOf } from "#agent/policy/compile/compile.ts";
import { PortAllocator, SlotAllocator } from "#agent/policy/compile/inputs/allocators.ts";
import { preferReady } from "#agent/policy/compile/services/networks.ts";
import type { Directory, ImportedService } from "#agent/policy/explain/directory.ts";
import { SLOTS_MAX } from "#registry/changes/compile-hosts.ts";
import { selects } from "#registry/changes/dry-compile-slice.ts";
import { type Part, partIn } from "#registry/changes/mesh-parts.ts";
import { isGateway } from "#registry/changes/rule-references.ts";
import { isPolicy } from "#registry/model/document-index.ts";
import type { MeshIndex } from "#registry/model/mesh-index.ts";
import { importedIdentity } from "#registry/model/partners.ts";
import type { Publication } from "#registry/model/units.ts";

/** The directory for one config version. Each workload is compiled on first use and then cached. */
export function meshDirectory(publication: Publication, mesh: MeshSettings): Directory {
  const { facts, hosts, position } = publication;
  const { trustDomain } = mesh;
  const compiled = new Map<string, ReturnType<typeof compileWorkloadsOf>>();
  return {
    ...position,
    trustDomain,
    workloads: [...facts.workloads].map((one) => ({ ...one, hosts: one.declaredOn })),
    services: facts.catalog.services,
    hosts: hosts.map(({ name, addresses }) => ({
      name,
      identity: hostIdentity(trustDomain, name),
      address: addresses[0],
    })),
    trustedNamespaces: facts.pods.trustedNamespaces,
    partners: facts.partners.map(({ name, spec }) => ({ name, hasAgents: Boolean(spec.servers) })),
    imported: (service, from) => importedBy(publication, service, from),
    podsBehind: (service) => facts.pods.behind(service),
    backing: (service) => backing(facts, service),
    gatewaysBetween: (from, to) => publication.networks.gatewaysBetween(from, to),
    compiled: (host, { namespace, name }) => {
      const known = compiled.getOrInsertComputed(`${host} ${namespace}/${name}`, () =>
        compileFor(publication, mesh, host, partFor(publication, host, `${namespace}/${name}`)),
      );
      const workload = known.workloads.find(
        (one) => one.namespace === namespace && one.name === name,
      );
      return workload && { ...known, workload };
    },
  };
}

function importedBy(
  publication: Publication,
  host: string,
  from = "",
): ImportedService | undefined {
  const service = publication.facts.imported(host);
  if (service === undefined) return undefined;
  const { partner, ports, endpoints } = service;
  const network = networksOfHosts(publication.resources).get(from);
  const own = (publication.settings.partnerGateways ?? []).filter(
    (gateway) => gateway.network === network && carriesPartner(gateway.services, partner),
  );
  return {
    host,
    partner,
    ports: ports.map(({ port }) => port),
    endpoints: endpoints.map((one) => ({
      identity: importedIdentity(service, one),
      addresses: own.length === 0 ? one.addresses : preferReady(own),
    })),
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

/** The part of the host's configuration that decides the access to one of its workloads. */
function partFor(publication: Publication, host: string, workload: string): Part {
  const { catalog } = publication.facts;
  // Only the whole configuration has the fail-closed forms that an older agent runs.
  if (publication.failClosedAt(host).length > 0)
    return { resources: publication.resourcesFor(host), services: catalog.services };
  const all = publication.workloadsOn(host);
  const own = all.filter((one) => qualifiedNameOf(one) === workload);
  // The gateways of one host compete for its ports.
  const kept = own.some(isGateway) ? all.filter(isGateway) : own;
  const isNeeded = (one: ResourceDocument): boolean =>
    one.kind === "Workload"
      ? kept.includes(one)
      : !isPolicy(one) || kept.some(({ metadata }) => selects(one, metadata.labels ?? {}));
  return partIn(
    publication.resources,
    catalog,
    publication.withoutRoutingFor(host).filter(isNeeded),
    [],
  );
}

const compileFor = (publication: Publication, mesh: MeshSettings, name: string, part: Part) =>
  compileWorkloadsOf({
    ...publication.position,
    mesh,
    host: {
      name,
      addresses: publication.hosts.find((host) => host.name === name)?.addresses ?? [],
    },
    ...part,
    endpoints: publication.facts.endpoints,
    slots: new SlotAllocator(0, SLOTS_MAX).draft(),
    ports: new PortAllocator().draft(),
  });
