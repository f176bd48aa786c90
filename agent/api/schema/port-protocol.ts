// Istio's protocol names for service ports, grouped by how the proxy handles them.

/** Routed per request. All but HTTP are sent upstream as cleartext HTTP/2 with prior knowledge. */
const ROUTED = new Set(["HTTP", "HTTP2", "GRPC", "GRPC-WEB"]);
/** Forwarded as opaque bytes. */
const OPAQUE = new Set(["TCP", "TLS", "HTTPS", "MONGO", "MYSQL", "REDIS"]);
export const PORT_PROTOCOLS: readonly string[] = [...ROUTED, ...OPAQUE, "UDP"];

/**
 * True if the port carries TLS that is not terminated here. Uses the protocol, or else the port
 * name, like agent/policy/compile/inputs/port-protocol.ts.
 */
export const isTlsPort = (port: {
  readonly name: string;
  readonly protocol?: string | undefined;
}) => /^(?:tls|https)(?:-|$)/i.test(port.protocol || port.name);

type PortDeclaration = {
  readonly name?: string | undefined;
  readonly protocol?: string | undefined;
};

/** True if the port's protocol, or else its name, declares HTTP or gRPC. */
export const isHttpPort = ({ name, protocol }: PortDeclaration): boolean =>
  /^(?:http|http2|grpc)(?:-|$)/i.test((protocol || name) ?? "");

/**
 * True if the port's protocol, or else its name, declares UDP. A TCP and a UDP port with the same
 * number are distinct, as for DNS.
 */
export const isUdpPort = ({ name, protocol }: PortDeclaration): boolean =>
  /^udp(?:-|$)/i.test((protocol || name) ?? "");

/** True if the port's protocol, or else its name, declares opaque TCP. */
export const isOpaquePort = ({ name, protocol }: PortDeclaration): boolean =>
  OPAQUE.has((protocol || name?.split("-")[0])?.toUpperCase() ?? "");

/** Groups of protocol names that the proxy treats alike. */
const SAME: readonly (readonly string[])[] = [
  ["TCP", "MONGO", "MYSQL", "REDIS"],
  ["TLS", "HTTPS"],
  ["HTTP2", "GRPC"],
];

/** True if the two protocol declarations behave the same for clients. */
export function isSameProtocol(one: string, other: string): boolean {
  const [a, b] = [one.toUpperCase(), other.toUpperCase()];
  return a === b || SAME.some((names) => names.includes(a) && names.includes(b));
}

export const isHttpProtocol = (protocol: string): boolean => ROUTED.has(protocol.toUpperCase());
export const isTlsProtocol = (protocol: string): boolean => isSameProtocol(protocol, "TLS");
export const isGrpcWebProtocol = (protocol: string): boolean =>
  isSameProtocol(protocol, "GRPC-WEB");
export const isHttps = (protocol: string): boolean => protocol.toUpperCase() === "HTTPS";
