// Decides whether a held SYN goes to a workload's dynamic port, or to another program. No result is
// cached, because the port's next owner may be another program (docs/design/redirect.md).
import type { PendingConnect, SynVerdict } from "#agent/contracts/mesh/pending-connect.ts";
import { possibleWorkloads } from "#agent/policy/lookup/applied-selectors.ts";
import { dynamicTarget } from "#agent/policy/lookup/dynamic-names.ts";
import type { DynamicPeer } from "#agent/policy/snapshot.ts";
import { byPeerAuthentication, deniedAt, inboundFor } from "#agent/proxy/context/arrival.ts";
import {
  dynamicOwnerAt,
  dynamicPeersAt,
  isInOwnRanges,
} from "#agent/proxy/context/dynamic-ports.ts";
import type { MeshView } from "#agent/proxy/context/mesh-view.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import { ALPN_CONNECT_CHECK } from "#agent/proxy/upstream/mesh-alpn.ts";
import { queryAgentOnce } from "./client.ts";

/** Returns false, and does not report, if the destination is in no range of dynamic ports. */
export function checkDynamicPort(
  proxy: ProxyContext,
  call: PendingConnect,
  report: (verdict: SynVerdict) => void,
): boolean {
  const { view } = proxy;
  if (view === undefined) return false;
  if (isInOwnRanges(view, call.to)) {
    report(localVerdict(proxy, view, call));
    return true;
  }
  const peers = dynamicPeersAt(view, call.to);
  if (peers === undefined) return false;
  findListeningPeer(proxy, view, peers, call, (found) => {
    // An attacker can suppress the reply, so a workload must not fall back to plaintext.
    if (found === "no_reply") report(isOfWorkload(proxy, view, call) ? "silent" : "up");
    else report(found === "none" ? "up" : "redirect");
  });
  return true;
}

/** STRICT refuses the SYN itself, so that a client whose agent is down sends no plaintext. */
function localVerdict(proxy: ProxyContext, view: MeshView, call: PendingConnect): SynVerdict {
  const dynamicOwner = dynamicOwnerAt(proxy, call.to);
  const inbound = inboundFor(view, { is: "plain", ...call.to, dynamicOwner });
  if (inbound === undefined) return "up";
  if (call.isLocal || isOfWorkload(proxy, view, call)) return "redirect";
  if (isClosed(view, inbound.at.workload, call.to.address)) {
    proxy.countRefusal("no_identity");
    return "refused";
  }
  if (inbound.at.port.mtls !== "strict") return "redirect";
  proxy.countRefusal("plaintext_to_strict");
  proxy.deps.decisions.record({
    ...deniedAt(inbound),
    ...byPeerAuthentication(inbound),
    caller: { identity: undefined, address: call.from.address },
    request: undefined,
  });
  return "refused";
}

/** True if members cannot use mTLS there: the workload lacks its grant, or its address is unlisted. */
function isClosed({ snapshot, tables }: MeshView, workload: number, address: string): boolean {
  const { name, namespace, isClosed } = snapshot.workloads[workload] ?? {};
  const isListed = tables.dynamicPeers
    .get(address)
    ?.some((peer) => peer.workload === name && peer.namespace === namespace);
  return isClosed === true || (snapshot.mayLackDynamicPeers === true && !isListed);
}

/** True also in doubt, as on a host with a `gid` selector. */
function isOfWorkload(
  { containers, clientChanges, deps }: ProxyContext,
  view: MeshView,
  { isLocal, from, to }: PendingConnect,
): boolean {
  if (!isLocal) return containers.workloadOf(view, from.address) !== undefined;
  const [first] = possibleWorkloads(clientChanges.rules, deps.ownerOf(from, to), new Map());
  return first !== undefined || view.client(undefined).workload !== undefined;
}

/** Asks the destination's agent about each of `peers`. Reports once, within PROBE_TIMEOUT_MS. */
export function findListeningPeer(
  { context }: ProxyContext,
  view: MeshView,
  peers: readonly DynamicPeer[],
  { to }: Pick<PendingConnect, "to">,
  report: (found: DynamicPeer | "none" | "no_reply") => void,
): void {
  const { identity } = view.client(undefined);
  const pending = new Set(peers);
  let otherwise: "none" | "no_reply" = "none";
  for (const peer of peers) {
    const target = dynamicTarget(peer, to.port, identity, ALPN_CONNECT_CHECK);
    queryAgentOnce(context, target, (result, reply) => {
      if (!pending.delete(peer)) return;
      const isReply = reply !== "none";
      if (!isReply) {
        otherwise = "no_reply";
        view.warnOnce(
          `no reply from the agent at ${peer.address}: workloads cannot connect to the dynamic port range of ${peer.namespace}/${peer.workload} there`,
          `start that agent, or allow port ${target.port}`,
        );
      }
      if (isReply && result === "up") {
        pending.clear();
        report(peer);
      } else if (pending.size === 0) report(otherwise);
    });
  }
}
