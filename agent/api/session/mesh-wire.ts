// The mesh wire: what two agents say to each other before the first byte of traffic. See docs/decisions/0002-mesh-wire.md. TLS 1.3,
// both ends authenticated by SPIFFE X.509-SVIDs; SNI names the target, ALPN names what flows and in which version. Peers that share no
// ALPN share no version, so their handshake fails.
import { hostTag } from "./decisions.ts";

/** What flows inside. */
export type MeshAlpn =
  | "ironmesh/2+streams"
  | "ironmesh/1+streams"
  | "ironmesh/1+http/1.1"
  | "ironmesh/3+opaque"
  | "ironmesh/3+resume"
  | "ironmesh/2+opaque"
  | "ironmesh/1+opaque"
  | "ironmesh/1+datagrams"
  | "ironmesh/1+standing"
  | "h2";
/** Many streams of HTTP/1.1 (docs/decisions/0013-mesh-streams.md). */
export const MESH_ALPN_STREAMS: MeshAlpn = "ironmesh/1+streams";
/** The same, and a tunnel in them can be resumed: what agents dial. */
export const MESH_ALPN_STREAMS_RESUMABLE: MeshAlpn = "ironmesh/2+streams";
export const MESH_ALPN_HTTP: MeshAlpn = "ironmesh/1+http/1.1";
/** Any bytes, as they are: its end may be forged by whoever sees the packets. Spoken only with agents that know no other. */
export const MESH_ALPN_OPAQUE: MeshAlpn = "ironmesh/1+opaque";
/** The same in frames, with an end of their own (docs/decisions/0024-ends-of-tls.md). */
export const MESH_ALPN_OPAQUE_FRAMED: MeshAlpn = "ironmesh/2+opaque";
/** The same with control frames, so that it can be resumed (docs/decisions/0073-resumed-connections.md): what agents dial. */
export const MESH_ALPN_OPAQUE_RESUMABLE: MeshAlpn = "ironmesh/3+opaque";
/** A new connection for such a stream. */
export const MESH_ALPN_RESUME: MeshAlpn = "ironmesh/3+resume";
/** Keys and liveness of datagrams that go beside it, on UDP at the same port number (docs/decisions/0025-udp.md). */
export const MESH_ALPN_DATAGRAMS: MeshAlpn = "ironmesh/1+datagrams";
/** Whether the app listens (docs/decisions/0050-connect-fails-as-before.md). */
export const MESH_ALPN_CONNECT_CHECK: MeshAlpn = "ironmesh/1+standing";
/** HBONE of peers that are no agents, and towards them (docs/decisions/0030-hbone.md). */
export const MESH_ALPN_HBONE: MeshAlpn = "h2";
/** What is accepted, the one to take of several first. */
export const MESH_ALPNS: readonly MeshAlpn[] = [
  MESH_ALPN_STREAMS_RESUMABLE,
  MESH_ALPN_STREAMS,
  MESH_ALPN_HTTP,
  MESH_ALPN_OPAQUE_RESUMABLE,
  MESH_ALPN_RESUME,
  MESH_ALPN_OPAQUE_FRAMED,
  MESH_ALPN_OPAQUE,
  MESH_ALPN_DATAGRAMS,
  MESH_ALPN_CONNECT_CHECK,
  MESH_ALPN_HBONE,
];

/** One declared port of one workload, and the service it is called as. */
export interface MeshTargetName {
  /** The port the app listens on (the endpoint's port). */
  readonly port: number;
  readonly service: string;
  readonly workload: string;
  readonly namespace: string;
  /** The host's label (hostLabel), for a gateway that passes the connection on to it. Absent: the host itself is dialled. */
  readonly host?: string;
}

/** SNI: at most 250 bytes (longer ones are silently not sent by the runtime), which the bounds of the labels ensure. */
export const writeServerName = ({
  port,
  service,
  workload,
  namespace,
  host,
}: MeshTargetName): string =>
  `${port}.${service}.${workload}.${namespace}${host === undefined ? "" : `.${host}`}.ironmesh`;

const HOST_CHARS_MAX = 40;

/** A host as server names have it. A tag tells a name that is not whole there from others: `a.b` from `a-b`, and long ones that begin alike. */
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
