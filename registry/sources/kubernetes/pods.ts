// Reads a pod's transport and labels. Pure. The names are those of
// https://istio.io/latest/docs/reference/config/labels/ and .../annotations/
import type { IstioPeer } from "#agent/api/operator/discovered.ts";
import type { Labels } from "#agent/policy/match/labels.ts";
import { localityOf, topologyLabels } from "#agent/policy/match/locality.ts";
import type { ClusterIndex } from "./cluster-index.ts";
import type { Pod } from "./objects.ts";

const DATAPLANE_MODE = "istio.io/dataplane-mode";
/** The sidecar's own ports for health and metrics, which it never captures. */
const STATUS_PORTS = [15020, 15021, 15090];
/** These labels would configure the mesh, for example by moving the endpoint to another network. */
const RESERVED_LABEL =
  /^(?:istio|ironmesh|topology\.)|(?<!^service)\.(?:istio\.io|ironmesh\.dev)\//;
/** Each endpoint carries its labels to every agent. */
const LABEL_CHARS_MAX = 1_024;

/** How the pod accepts connections to a TCP port. Undefined: in plaintext. */
export function transportOf(
  pod: Pod,
  port: number,
  index: ClusterIndex,
): IstioPeer["transport"] | undefined {
  const { namespace, labels, annotations } = pod.metadata;
  // The address is the node's. A tenant's labels must not capture the traffic to its ports.
  if (pod.spec.hostNetwork) return undefined;
  // ztunnel accepts HBONE in every mode of PeerAuthentication.
  if (annotations["ambient.istio.io/redirection"] === "enabled") return "hbone";
  // The injector sets this label for native sidecars too.
  if (labels["security.istio.io/tlsMode"] === "istio") {
    const isDisabled = index.peerAuthentications.modeOf(namespace, labels, port) === "disable";
    return isDisabled || !isCapturedBySidecar(pod, port) ? undefined : "mtls";
  }
  return labels["networking.istio.io/tunnel"] === "http" || awaitsCni(pod, index)
    ? "hbone"
    : undefined;
}

/** True if the labels put the pod into ambient mode, and Istio's CNI has not confirmed that yet. */
export function awaitsCni({ metadata, spec }: Pod, index: ClusterIndex): boolean {
  const { namespace, labels, annotations } = metadata;
  const modes = [labels[DATAPLANE_MODE], index.namespaceLabels(namespace)?.[DATAPLANE_MODE]];
  const isExempt =
    spec.hostNetwork || annotations["sidecar.istio.io/status"] || modes[0] === "none";
  return (
    !isExempt &&
    modes.includes("ambient") &&
    annotations["ambient.istio.io/redirection"] !== "enabled"
  );
}

function isCapturedBySidecar({ metadata: { annotations } }: Pod, port: number): boolean {
  // Without interception the sidecar binds the Service's target ports itself.
  if (annotations["sidecar.istio.io/interceptionMode"] === "NONE") return true;
  const isIn = (list = "") => new RegExp(`\\b${port}\\b`).test(list);
  const included = annotations["traffic.sidecar.istio.io/includeInboundPorts"] ?? "*";
  if (included !== "*") return isIn(included);
  return (
    !isIn(annotations["traffic.sidecar.istio.io/excludeInboundPorts"]) &&
    !STATUS_PORTS.includes(port)
  );
}

/** True if new pods of a Namespace with these labels join the Istio mesh. */
export const isEnrolled = (labels: Labels): boolean =>
  labels[DATAPLANE_MODE] === "ambient" ||
  (labels["istio-injection"] ?? (labels["istio.io/rev"] && "enabled")) === "enabled";

/** The labels for subsets. If they are too long, the short ones remain. */
export function selectableLabels(labels: Labels): Labels {
  let chars = 0;
  return Object.fromEntries(
    Object.entries(labels)
      .filter(([name]) => !RESERVED_LABEL.test(name))
      .sort(([a], [b]) => a.length - b.length)
      .filter(([name, value]) => {
        chars += name.length + value.length;
        return chars <= LABEL_CHARS_MAX;
      }),
  );
}

/** The labels of the pod's region, zone and subzone: from its `istio-locality`, or else its node. */
export function localityLabels({ metadata, spec }: Pod, index: ClusterIndex): Labels {
  const stated = metadata.labels["istio-locality"]?.replaceAll(".", "/");
  const node = index.objects.nodes.get(spec.nodeName)?.metadata.labels ?? {};
  return topologyLabels(stated ?? localityOf(node), undefined);
}
