// Port, ALPN and SNI conventions of the agent-to-agent protocol (docs/design/mesh-protocol.md). It is TLS 1.3, with both
// ends authenticated by SPIFFE X.509-SVIDs. The SNI names the target, and the ALPN names the inner
// protocol and its version. Peers without a common ALPN fail the handshake.
import { hostTag } from "./decisions.ts";

/** The protocol inside the TLS connection. */
export type MeshAlpn = "ironmesh/3+streams" | "ironmesh/1+datagrams" | "h2";
/** Multiplexed streams, for HTTP, TCP and connect checks (ADR 119). */
export const MESH_ALPN_STREAMS: MeshAlpn = "ironmesh/3+streams";
/**
 * Key exchange and liveness for datagrams, which travel over UDP on the same port number (docs/design/mesh-protocol.md).
 */
export const MESH_ALPN_DATAGRAMS: MeshAlpn = "ironmesh/1+datagrams";
/** HBONE, from and to peers that are not agents. */
export const MESH_ALPN_HBONE: MeshAlpn = "h2";
/** The accepted protocols, in order of preference. */
export const MESH_ALPNS: readonly MeshAlpn[] = [
  MESH_ALPN_STREAMS,
  MESH_ALPN_DATAGRAMS,
  MESH_ALPN_HBONE,
];

/** Takes the service's place in the name of a dynamic port. */
export const DYNAMIC_SERVICE = "dynamic-ports";

/** One declared port of one workload, and the service it is called as. */
export interface MeshTargetName {
  /** The port the app listens on (the endpoint's port). */
  readonly port: number;
  readonly service: string;
  readonly workload: string;
  readonly namespace: string;
  /**
   * The target host's label (hostLabel), for a gateway that forwards the connection. Absent: the
   * host is dialled directly.
   */
  readonly host?: string;
}

/**
 * Builds the SNI. The label limits keep it within 250 bytes. The runtime silently omits a longer
 * one.
 */
export const writeServerName = ({
  port,
  service,
  workload,
  namespace,
  host,
}: MeshTargetName): string =>
  `${port}.${service}.${workload}.${namespace}${host === undefined ? "" : `.${host}`}.ironmesh`;

const HOST_CHARS_MAX = 40;

/**
 * Encodes a host name as one SNI label. A name that was altered or truncated gets a hash suffix,
 * which separates `a.b` from `a-b` and long names with a common prefix.
 */
export function hostLabel(name: string): string {
  const whole = name.toLowerCase();
  const label = whole.replace(/[^a-z0-9-]/g, "-");
  if (label === whole && label.length <= HOST_CHARS_MAX) return label;
  const tag = hostTag(whole);
  return `${label.slice(0, HOST_CHARS_MAX - tag.length - 1)}-${tag}`;
}

const SERVER_NAME =
  /^([1-9][0-9]{0,4})\.([a-z0-9-]{1,63})\.([a-z0-9-]{1,63})\.([a-z0-9-]{1,63})(?:\.([a-z0-9-]{1,40}))?\.ironmesh$/;

export function parseServerName(text: string): MeshTargetName | undefined {
  const found = SERVER_NAME.exec(text);
  if (found === null) return undefined;
  const [, port = "", service = "", workload = "", namespace = "", host] = found;
  if (Number(port) > 65535) return undefined;
  const target = { port: Number(port), service, workload, namespace };
  return host === undefined ? target : { ...target, host };
}
