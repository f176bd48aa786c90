// Compiles `dynamicPorts`: of this host's workloads, and of those that its programs may call.
import { dynamicRangesOf } from "#agent/api/ironmesh/dynamic-ports.ts";
import type { WorkloadSpec } from "#agent/api/ironmesh/workload.ts";
import { spiffeIdOf } from "#agent/api/schema/spiffe.ts";
import { DYNAMIC_ADDRESSES_MAX, type MeshSettings } from "#agent/api/session/session.ts";
import type { Rule } from "#agent/policy/compile/inputs/rule.ts";
import type { PeerAuthentications } from "#agent/policy/compile/services/peer-authentication.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";
import { canonicalAddress } from "#agent/policy/match/address-block.ts";
import { needsGateway } from "#agent/policy/networks.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";

/** The members that concern the ports which no service declares. */
export function compileOtherPorts(
  { namespace, labels, spec }: Rule<WorkloadSpec>,
  peerAuthentications: PeerAuthentications,
): Pick<LocalWorkload, "dynamicPorts" | "mtlsByPort"> {
  const dynamicPorts = dynamicRangesOf(spec.dynamicPorts);
  const mtlsByPort = peerAuthentications.resolveAll(namespace, labels);
  const hasStrict = Object.values(mtlsByPort).some(({ mode }) => mode === "strict");
  return { ...(dynamicPorts.length > 0 && { dynamicPorts }), ...(hasStrict && { mtlsByPort }) };
}

/** Leaves out the networks behind gateways, whose addresses may mean other machines here. */
export function compileDynamicPeers(
  { dynamicEndpoints = [], networkGateways = [], trustDomain }: MeshSettings,
  ownNetwork: string | undefined,
): Pick<Snapshot, "dynamicPeers" | "mayLackDynamicPeers"> {
  const dynamicPeers = dynamicEndpoints
    .filter(({ network }) => !needsGateway(ownNetwork, network, networkGateways))
    .map(({ address, workload, namespace, serviceAccount, ports }) => ({
      address: canonicalAddress(address) ?? address,
      workload,
      namespace,
      identity: spiffeIdOf({ trustDomain, namespace, serviceAccount }),
      ranges: dynamicRangesOf(ports),
    }));
  return {
    ...(dynamicPeers.length > 0 && { dynamicPeers }),
    ...(dynamicEndpoints.length >= DYNAMIC_ADDRESSES_MAX && { mayLackDynamicPeers: true }),
  };
}
