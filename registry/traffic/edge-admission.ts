// Validates a host's traffic reports. The reporting end of an edge must be one of the host's
// workloads, or the host itself, under the identity that the server assigns. The other end must be
// known to the mesh.

import type { EdgeEnd, EdgeSample } from "#agent/api/messages/edge-report.ts";
import { namespaceOfIdentity } from "#agent/api/security/trusted-namespaces.ts";
import { USER_IDENTITY } from "#agent/api/security/user-principals.ts";
import { isIngress, UNKNOWN } from "#agent/api/session/edges.ts";
import { taskWorkloadOf } from "#agent/contracts/hosts/task-mark.ts";
import { partnerNamespace } from "#agent/contracts/mesh/partner-namespace.ts";
import type { MeshIndex, WorkloadFacts } from "#registry/model/mesh-index.ts";

export type EdgeRefusal =
  /** The reporting end does not belong to this host. */
  | "not_its_workload"
  | "unknown_service"
  /** It reports inbound traffic for a service that its workload does not back. */
  | "not_its_service"
  /** The mesh has no peer with that name and identity. */
  | "unknown_peer";

/**
 * Undefined: the sample is accepted. A host on an older config version may still report deleted
 * objects, so a few rejections are normal just after a deletion.
 */
export function refusalOf(
  sample: EdgeSample,
  host: string,
  facts: MeshIndex,
): EdgeRefusal | undefined {
  const { reporter, source, destination, service } = sample;
  if (isIngress(sample)) return isOwnIngress(sample, host, facts) ? undefined : "not_its_workload";
  const own = reporter === "source" ? source : destination;
  if (!isOwn(own, host, facts)) return "not_its_workload";
  if (!facts.services.has(service) && !backs(destination, service, facts)) return "unknown_service";
  if (reporter === "destination" && !backs(own, service, facts)) return "not_its_service";
  const isKnown =
    reporter === "source" ? isDestination(destination, service, facts) : isCaller(source, facts);
  return isKnown ? undefined : "unknown_peer";
}

function isOwnIngress(
  { reporter, source, destination, service }: EdgeSample,
  host: string,
  facts: MeshIndex,
): boolean {
  const gateway = facts.workload(destination.namespace, destination.workload);
  const hasNoOtherName = [source.workload, source.identity, destination.identity, service].every(
    (name) => name === UNKNOWN,
  );
  return (
    reporter === "destination" &&
    hasNoOtherName &&
    gateway?.isGateway === true &&
    gateway.hosts.has(host)
  );
}

function isOwn(
  { workload, namespace, identity }: EdgeEnd,
  host: string,
  facts: MeshIndex,
): boolean {
  if (workload === UNKNOWN) return facts.hostOf(identity) === host;
  const isItsIdentity = facts.workload(namespace, workload)?.identity === identity;
  return isItsIdentity && runsWorkload(host, { namespace, workload }, facts);
}

export function runsWorkload(
  host: string,
  { namespace, workload }: Pick<EdgeEnd, "namespace" | "workload">,
  facts: MeshIndex,
): boolean {
  const known = facts.workload(namespace, workload);
  if (known === undefined) return false;
  // Tasks count under the name of their TaskWorkload, which has no hosts itself.
  const isItsTask = (one: WorkloadFacts): boolean =>
    one.hosts.has(host) && taskWorkloadOf(one.name, one.labels) === workload;
  return known.hosts.has(host) || facts.workloadsOf(known.identity).some(isItsTask);
}

const backs = ({ namespace, workload }: EdgeEnd, service: string, facts: MeshIndex): boolean =>
  service === UNKNOWN || facts.servicesOf(facts.workload(namespace, workload)).includes(service);

/**
 * Without an identity, the traffic was plaintext and the destination's name is unverified; see
 * normalized().
 */
function isDestination(
  { workload, namespace, identity }: EdgeEnd,
  service: string,
  facts: MeshIndex,
): boolean {
  if (identity === UNKNOWN || isPod(identity, service, facts)) return true;
  const known = facts.workload(namespace, workload);
  // A pod or waypoint may have left the service since the call. normalized() removes its name.
  if (known === undefined && facts.services.get(service)?.isForeign)
    return facts.pods.isTrusted(identity);
  // The endpoints of a ServiceEntry, such as WorkloadEntries, can have identities without a Workload.
  if (known === undefined) return service !== UNKNOWN && !service.endsWith(".mesh");
  return known.identity === identity && facts.servicesOf(known).includes(service);
}

/**
 * A client without an identity must be anonymous. One with an identity must be a workload or host
 * of the mesh, a user, a partner's, or be in a namespace that a cluster may use.
 */
function isCaller({ workload, namespace, identity }: EdgeEnd, facts: MeshIndex): boolean {
  if (identity === UNKNOWN) return workload === UNKNOWN;
  if (USER_IDENTITY.test(identity)) return workload === UNKNOWN && namespace === UNKNOWN;
  if (facts.pods.isTrusted(identity) || facts.partnerOf(identity) !== undefined) return true;
  if (workload !== UNKNOWN) return facts.workload(namespace, workload)?.identity === identity;
  return facts.hostOf(identity) !== undefined || facts.workloadsOf(identity).length > 0;
}

/** The sample as it is stored, with unverifiable names removed. */
export function normalized(sample: EdgeSample, facts: MeshIndex): EdgeSample {
  if (isIngress(sample)) return sample;
  const { source, destination, service } = sample;
  if (sample.reporter === "destination") {
    const partner = facts.partnerOf(source.identity);
    if (partner !== undefined)
      return {
        ...sample,
        source: { ...source, workload: UNKNOWN, namespace: partnerNamespace(partner) },
      };
    const isWorkload =
      facts.workload(source.namespace, source.workload)?.identity === source.identity;
    return isWorkload || !facts.pods.isTrusted(source.identity)
      ? sample
      : { ...sample, source: podEnd(source) };
  }
  const known = facts.workload(destination.namespace, destination.workload);
  if (facts.servicesOf(known).includes(service)) return sample;
  if (isPod(destination.identity, service, facts))
    return { ...sample, destination: podEnd(destination) };
  return { ...sample, destination: { workload: UNKNOWN, namespace: UNKNOWN, identity: UNKNOWN } };
}

function isPod(identity: string, service: string, { pods }: MeshIndex): boolean {
  const { backends, dialled } = pods.behind(service);
  return backends.includes(identity) || dialled.includes(identity);
}

const podEnd = ({ identity }: EdgeEnd): EdgeEnd => ({
  workload: UNKNOWN,
  namespace: namespaceOfIdentity(identity),
  identity,
});
