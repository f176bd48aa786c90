// Selects a service port's protocol by Istio's rules: the declared protocol, then the port's name,
// then well-known numbers, then detection from the first bytes.
// https://istio.io/latest/docs/ops/configuration/traffic-management/protocol-selection/
import type { Protocol } from "#agent/policy/local-workload.ts";

export interface PortProtocol {
  readonly protocol: Protocol;
  readonly wireProtocol?: "http2";
  /** gRPC-Web calls are translated to gRPC. */
  readonly takesGrpcWeb?: true;
  /** With `tcp`: TLS that is not terminated here and can be routed by SNI. */
  readonly isTls?: true;
}

const HTTP2 = new Set(["HTTP2", "GRPC"]);
const TLS = new Set(["TLS", "HTTPS"]);
const OPAQUE = new Set(["TCP", "MONGO", "MYSQL", "REDIS"]);
const NAMED = /^(http|http2|grpc|grpc-web|tcp|tls|https|mongo|mysql|redis|udp)(?:-|$)/i;
/**
 * Server-first ports (SMTP, MySQL) and ports that are never HTTP (DNS). Waiting for a client's
 * bytes would only add delay.
 */
const NEVER_HTTP = new Set([25, 53, 3306]);

export function portProtocol(
  declared: string | undefined,
  name: string | undefined,
  port: number,
): PortProtocol {
  const word = (wordOf(declared) ?? wordOf(nameOf(name))) || "";
  if (word === "HTTP") return { protocol: "http" };
  if (word === "GRPC-WEB") return { protocol: "http", wireProtocol: "http2", takesGrpcWeb: true };
  if (HTTP2.has(word)) return { protocol: "http", wireProtocol: "http2" };
  if (word === "UDP") return { protocol: "udp" };
  if (TLS.has(word)) return { protocol: "tcp", isTls: true };
  if (OPAQUE.has(word)) return { protocol: "tcp" };
  return { protocol: NEVER_HTTP.has(port) ? "tcp" : "auto" };
}

const wordOf = (text: string | undefined): string | undefined => {
  const word = text?.toUpperCase();
  return word === "" || word === "AUTO" ? undefined : word;
};

function nameOf(name: string | undefined): string | undefined {
  if (name === undefined) return undefined;
  return /^grpc-web(?:-|$)/i.test(name) ? "grpc-web" : NAMED.exec(name)?.[1];
}
