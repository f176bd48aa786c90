// Applies a Sidecar's ingress settings to a workload's ports: the app's endpoint, its protocol, TLS
// termination and connection pool limits.
// https://istio.io/latest/docs/reference/config/networking/sidecar/#IstioIngressListener
import type { SidecarSpec } from "#agent/api/networking/sidecar.ts";
import { type AppPool, slotsFrom } from "#agent/policy/clusters.ts";
import { tlsSettingsOf } from "#agent/policy/compile/gateways/gateway-servers.ts";
import type { SlotDraft } from "#agent/policy/compile/inputs/allocators.ts";
import { portProtocol } from "#agent/policy/compile/inputs/port-protocol.ts";
import type { ProblemList, Rule } from "#agent/policy/compile/inputs/rule.ts";
import { appPoolOf } from "#agent/policy/compile/services/traffic-policy.ts";
import type { AppEndpoint, InboundPort, LocalWorkload } from "#agent/policy/local-workload.ts";
import { canonicalAddress } from "#agent/policy/match/address-block.ts";

type ConnectionPool = NonNullable<SidecarSpec["inboundConnectionPool"]>;

interface Deps {
  /** The port's mTLS mode according to the PeerAuthentications. */
  mtlsOf(port: number): Pick<InboundPort, "mtls" | "mtlsBy">;
  readonly appAddress: string;
  readonly slots: SlotDraft;
  readonly problems: ProblemList;
}

type Listener = NonNullable<SidecarSpec["ingress"]>[number];

/** `sidecar` is undefined if none applies to the workload. */
export function withIngress(
  workload: LocalWorkload,
  sidecar: Rule<SidecarSpec> | undefined,
  deps: Deps,
): readonly InboundPort[] {
  if (sidecar === undefined) return workload.ports;
  const { ingress = [], inboundConnectionPool } = sidecar.spec;
  const found = new Map(
    workload.ports.map((port) => [`${port.appPort} ${port.protocol === "udp"}`, port]),
  );
  const pools = new Map<number, ConnectionPool>();
  ingress.forEach((listener, i) => {
    const { number } = listener.port;
    if (listener.connectionPool !== undefined) pools.set(number, listener.connectionPool);
    const key = `${number} false`;
    const port = portWith(listener, found.get(key), deps);
    found.set(key, port);
    if (listener.tls !== undefined && port.endsTls === undefined)
      deps.problems.warn(
        sidecar.title,
        `spec.ingress[${i}].tls`,
        `is not used: a PeerAuthentication must set DISABLE for port ${number}, as in Istio`,
      );
    if (port.endsTls !== undefined && port.isExported === true)
      deps.problems.warn(
        sidecar.title,
        `spec.ingress[${i}].tls`,
        `rejects the mTLS of pods on the exported port ${number}: export another port`,
      );
  });
  return [...found.values()].map((port) => {
    const pool = pools.get(port.appPort) ?? inboundConnectionPool;
    if (pool === undefined || port.protocol === "udp") return port;
    const limits = poolAt(`${workload.namespace}/${workload.name}|${port.appPort}`, pool, deps);
    if (limits === undefined)
      deps.problems.error(
        sidecar.title,
        "",
        "cannot be applied: this agent has no shared counters left",
      );
    return { ...port, pool: limits };
  });
}

/** `declared` is the port as services declare it. Undefined: no service has it. */
function portWith(
  { port, bind, defaultEndpoint, tls }: Listener,
  declared: InboundPort | undefined,
  deps: Deps,
): InboundPort {
  const { number, name = "", protocol } = port;
  const base = declared ?? {
    appAddress: deps.appAddress,
    appPort: number,
    protocol: "auto" as const,
    services: [],
    ...deps.mtlsOf(number),
  };
  const { wireProtocol: _, isTls: __, takesGrpcWeb: ___, ...withoutProtocol } = base as InboundPort;
  const setsProtocol = declared === undefined || protocol !== undefined;
  const withProtocol = setsProtocol
    ? { ...withoutProtocol, ...portProtocol(protocol, name, number) }
    : base;
  const endsTls =
    base.mtls === "disable" ? tls && tlsSettingsOf(tls, isHttps(protocol)) : undefined;
  return {
    ...withProtocol,
    ...(endsTls === undefined ? {} : { endsTls, ...innerProtocol(protocol) }),
    ...(defaultEndpoint === undefined
      ? {}
      : { defaultEndpoint: { ...parseEndpoint(defaultEndpoint), ...boundTo(bind) } }),
  };
}

function poolAt(key: string, pool: ConnectionPool, { slots }: Deps): AppPool | undefined {
  const first = slots.take(`inbound|${key}`);
  const endpoint = slots.take(`inbound endpoint|${key}`);
  if (first === undefined || endpoint === undefined) return undefined;
  return {
    ...appPoolOf(pool),
    slots: { connections: first, pending: first + 1, requests: first + 2, retries: first + 3 },
    endpoint: slotsFrom(endpoint),
  };
}

const isHttps = (protocol = ""): boolean => protocol.toUpperCase() === "HTTPS";

/** The protocol inside the terminated TLS. */
const innerProtocol = (protocol: string | undefined): Pick<InboundPort, "protocol" | "isTls"> => ({
  protocol: isHttps(protocol) ? "http" : "tcp",
  isTls: undefined,
});

/** A wildcard address matches all addresses. */
const boundTo = (bind = "0.0.0.0"): Pick<AppEndpoint, "for"> =>
  ["0.0.0.0", "::"].includes(bind) ? {} : { for: canonicalAddress(bind) ?? bind };

function parseEndpoint(text: string): NonNullable<InboundPort["defaultEndpoint"]> {
  if (text.startsWith("unix:")) return { address: text, port: 0 };
  const colon = text.lastIndexOf(":");
  const [address, port] = [text.slice(0, colon), Number(text.slice(colon + 1))];
  if (address === "0.0.0.0" || address === "[::]") return { port };
  return { address: address.replace(/[[\]]/g, ""), port };
}
