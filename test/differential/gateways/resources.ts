// Builds the resources and the calls of a gateway's scenarios.
import { bare, type Call, OK } from "#test/differential/call.ts";
import type { Json } from "#test/differential/envoy-config.ts";
import { PORTS } from "./proxies.ts";

export type Protocol = keyof typeof PORTS;

const TLS: Json = {
  HTTPS: {
    mode: "SIMPLE",
    serverCertificate: "CREDENTIAL/tls.crt",
    privateKey: "CREDENTIAL/tls.key",
  },
  TLS: { mode: "PASSTHROUGH" },
};

export const serverOf = (protocol: Protocol, hosts: readonly string[], index = 0): Json => ({
  port: { number: PORTS[protocol], name: `port-${index}`, protocol },
  bind: "127.0.0.1",
  hosts,
  tls: TLS[protocol],
});

export const routeTo = (app: number, protocol: Protocol): Json[] => [
  {
    destination: {
      host: `app${app}.test`,
      port: { number: protocol.startsWith("HTTP") ? 80 : 7070 },
    },
  },
];

export function callTo(name: string, protocol: Protocol, host: string, path = "/"): Call {
  const common = {
    name,
    caller: "plaintext",
    service: host,
    port: PORTS[protocol],
    responses: [OK],
  };
  if (protocol === "TCP" || protocol === "TLS") return { ...common, protocol, request: bare(host) };
  return {
    ...common,
    protocol: "HTTP/1.1",
    request: { ...bare(`GET ${path}`), fields: [["host", host]] },
  };
}
