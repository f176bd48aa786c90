// What a service port speaks, in Istio's words, and what the proxy makes of them.
import * as z from "zod";

/** Routed request by request; to all but HTTP, requests are made in HTTP/2, without TLS and without being asked. */
const ROUTED = new Set(["HTTP", "HTTP2", "GRPC", "GRPC-WEB"]);
/** Carried as opaque bytes, whatever is inside. */
const OPAQUE = new Set(["TCP", "TLS", "HTTPS", "MONGO", "MYSQL", "REDIS"]);

/** Declared, or by its name, as agent/policy/compile/inputs/port-protocol.ts reads both: TLS that is not terminated here. */
export const isTlsPort = (port: {
  readonly name: string;
  readonly protocol?: string | undefined;
}) => /^(?:tls|https)(?:-|$)/i.test(port.protocol || port.name);

type PortDeclaration = {
  readonly name?: string | undefined;
  readonly protocol?: string | undefined;
};

/** The same of requests. */
export const isHttpPort = ({ name, protocol }: PortDeclaration): boolean =>
  /^(?:http|http2|grpc)(?:-|$)/i.test((protocol || name) ?? "");

/** The same of datagrams. TCP and UDP ports of one number are two, as DNS has them. */
export const isUdpPort = ({ name, protocol }: PortDeclaration): boolean =>
  /^udp(?:-|$)/i.test((protocol || name) ?? "");

/** Words for the same thing: what is carried, and what is routed in HTTP/2. */
const SAME: readonly (readonly string[])[] = [
  ["TCP", "MONGO", "MYSQL", "REDIS"],
  ["TLS", "HTTPS"],
  ["HTTP2", "GRPC"],
];

/** Whether callers of a port meet the same by both declarations. */
export function isSameProtocol(one: string, other: string): boolean {
  const [a, b] = [one.toUpperCase(), other.toUpperCase()];
  return a === b || SAME.some((names) => names.includes(a) && names.includes(b));
}

/** Istio compares protocols without regard to case. */
export const portProtocolName = z.string().check((context) => {
  const name = context.value.toUpperCase();
  if (ROUTED.has(name) || OPAQUE.has(name) || name === "UDP") return;
  context.issues.push({
    code: "custom",
    message: `must be ${[...ROUTED, ...OPAQUE, "UDP"].join(", ")}, not ${JSON.stringify(context.value)}`,
    input: context.value,
    continue: true,
  });
});
