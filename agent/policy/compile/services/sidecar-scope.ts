// Computes which services a workload can see: those exported to its namespace that its Sidecar
// imports.
// https://istio.io/latest/docs/reference/config/networking/sidecar/
import { portProtocol } from "#agent/policy/compile/inputs/port-protocol.ts";
import type { EgressListener, SidecarScope } from "#agent/policy/local-workload.ts";
import { canonicalAddress } from "#agent/policy/match/address-block.ts";
import {
  hiddenKey,
  type Service,
  type ServicePort,
  type Snapshot,
} from "#agent/policy/snapshot.ts";
import type { Clients, Viewer } from "./clients.ts";
import type { EgressHosts, EgressSpec } from "./egress-hosts.ts";
import { type ServiceSource, visibleSource } from "./services.ts";

const isCalledExplicitly = ({ listener: { bind, captureMode } }: EgressHosts): boolean =>
  bind !== undefined || captureMode === "NONE";

export class SidecarScopes {
  readonly #services: readonly ServiceSource[];
  readonly #clients: Clients;

  constructor(services: readonly ServiceSource[], clients: Clients) {
    this.#services = services;
    this.#clients = clients;
  }

  of(viewer: Viewer): SidecarScope {
    const client = this.#clients.keyOf(viewer);
    const hides = this.#services.flatMap((service, index) =>
      service.ports
        .filter(({ port }) => !this.#canSee(client, service, port))
        .map(({ port }) => hiddenKey(index, port)),
    );
    const policy = this.#clients.sidecarOf(viewer)?.spec.outboundTrafficPolicy;
    return {
      ...(hides.length === 0 ? {} : { hides }),
      ...(policy === undefined
        ? {}
        : { outboundPolicy: policy.mode === "ALLOW_ANY" ? "allow_any" : "registry_only" }),
    };
  }

  #canSee(client: string, common: ServiceSource, port: number): boolean {
    const service = visibleSource(common, client);
    if (service === undefined || service.absentPorts?.has(port)) return false;
    if (this.#clients.egressOf(client).length === 0) return true;
    const egress = this.#clients.egressAt(client, port);
    return egress !== undefined && !isCalledExplicitly(egress) && egress.importsService(service);
  }

  /** The explicit egress listeners, through which the workload calls services on a local port. */
  listenersOf(viewer: Viewer): readonly EgressListener[] {
    const client = this.#clients.keyOf(viewer);
    const explicit = this.#clients.egressOf(client).filter(isCalledExplicitly);
    return explicit.flatMap((egress) =>
      [...this.#portsOf(egress, client)].map(([number, services]) => ({
        address: canonicalAddress(egress.listener.bind ?? "127.0.0.1") ?? "",
        port: number,
        isHttp: this.#isHttp(egress.listener, number, services),
        services,
      })),
    );
  }

  /** Services behind a listener, by port. */
  #portsOf(egress: EgressHosts, client: string): ReadonlyMap<number, readonly number[]> {
    const byPort = new Map<number, number[]>();
    const wanted = egress.listener.port?.number;
    this.#services.forEach((common, index) => {
      const service = visibleSource(common, client);
      // A name below a wildcard is reached through the wildcard's service.
      if (service === undefined || service.within !== undefined) return;
      if (!egress.importsService(service)) return;
      for (const { port, protocol } of service.ports)
        if (protocol !== "udp" && port === (wanted ?? port) && !service.absentPorts?.has(port))
          byPort.set(port, [...(byPort.get(port) ?? []), index]);
    });
    return byPort;
  }

  #isHttp({ port }: EgressSpec, number: number, services: readonly number[]): boolean {
    if (port !== undefined)
      return portProtocol(port.protocol, port.name ?? "", number).protocol === "http";
    return services.every((index) =>
      this.#services[index]?.ports.some((one) => one.port === number && one.protocol === "http"),
    );
  }
}

/**
 * Marks services that are hidden from some local clients. `bareOf` returns the passthrough cluster
 * through which those clients still reach a port.
 */
export function markHidden(
  services: readonly Service[],
  clients: readonly SidecarScope[],
  meshPolicy: Snapshot["outboundPolicy"],
  bareOf: (service: number, port: ServicePort) => number | undefined,
): readonly Service[] {
  const limited = clients.map(({ hides, outboundPolicy = meshPolicy }) => ({
    hides: new Set(hides),
    mayPass: outboundPolicy === "allow_any",
  }));
  if (limited.every(({ hides }) => hides.size === 0)) return services;
  return services.map((service, index) => {
    const hiddenFrom = ({ port }: ServicePort) =>
      limited.filter(({ hides }) => hides.has(hiddenKey(index, port)));
    const { ports, isExternal } = service;
    if (ports.every((port) => hiddenFrom(port).length === 0)) return service;
    const isUnseen = ports.every((port) => hiddenFrom(port).length === limited.length);
    // No other resolver serves mesh names, so DNS must still resolve them if some client may pass
    // through.
    if (isUnseen && (isExternal || limited.every(({ mayPass }) => !mayPass)))
      return { ...service, isUnseen: true as const };
    return {
      ...service,
      ports: ports.map((port) =>
        hiddenFrom(port).some(({ mayPass }) => mayPass)
          ? { ...port, bare: bareOf(index, port) }
          : port,
      ),
    };
  });
}
