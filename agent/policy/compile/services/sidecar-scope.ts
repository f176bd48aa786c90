// Computes which services a workload can see: those exported to its namespace that its Sidecar
// imports.
// https://istio.io/latest/docs/reference/config/networking/sidecar/
import type { SidecarSpec } from "#agent/api/networking/sidecar.ts";
import { portProtocol } from "#agent/policy/compile/inputs/port-protocol.ts";
import type { ProblemList, Rule } from "#agent/policy/compile/inputs/rule.ts";
import { COMPARISON_WORK } from "#agent/policy/compile/inputs/work-meter.ts";
import { closedIngress, SELECTS_MORE } from "#agent/policy/fail-closed/closed-services.ts";
import type { EgressListener, SidecarScope } from "#agent/policy/local-workload.ts";
import { canonicalAddress } from "#agent/policy/match/address-block.ts";
import { isExportedTo } from "#agent/policy/match/exported.ts";
import { type HostResolver, wildcardMatches } from "#agent/policy/match/hosts.ts";
import type { Labels } from "#agent/policy/match/labels.ts";
import { labelsMatch } from "#agent/policy/match/labels.ts";
import {
  hiddenKey,
  type Service,
  type ServicePort,
  type Snapshot,
} from "#agent/policy/snapshot.ts";
import { type ServiceSource, sourceFor } from "./services.ts";

type Sidecar = Rule<SidecarSpec>;
type Listener = NonNullable<SidecarSpec["egress"]>[number];

interface Viewer {
  readonly namespace: string;
  readonly labels: Labels;
}

interface Imports {
  /** Canonical hosts. */
  readonly exact: ReadonlySet<string>;
  readonly wildcards: readonly string[];
}

const isCalledExplicitly = ({ bind, captureMode }: Listener): boolean =>
  bind !== undefined || captureMode === "NONE";

const selectsMore = ({ isFailClosed, annotations }: Sidecar): boolean =>
  isFailClosed === true && annotations?.[SELECTS_MORE] !== undefined;

/**
 * Any of these Sidecars may be the one that applies (ADR 40). The first already denies all outbound
 * traffic. The ports of all stay guarded and refuse clients, and the last one's limits hold.
 */
function closedWith(first: Sidecar, others: readonly Sidecar[]): Sidecar {
  const specs = [first, ...others].map(({ spec }) => spec);
  const ports = new Set(
    specs.flatMap(({ ingress = [] }) => ingress.map(({ port }) => port.number)),
  );
  const pools = specs.flatMap(({ inboundConnectionPool }) => inboundConnectionPool ?? []);
  const ingress = [...ports].map(closedIngress);
  return { ...first, spec: { ...first.spec, ingress, inboundConnectionPool: pools.at(-1) } };
}

export class SidecarScopes {
  readonly #sidecars: readonly Sidecar[];
  readonly #services: readonly ServiceSource[];
  readonly #hosts: HostResolver;
  readonly #rootNamespace: string;
  readonly #problems: ProblemList;
  readonly #imported = new Map<Listener, Map<string, Imports>>();

  constructor(
    sidecars: readonly Sidecar[],
    services: readonly ServiceSource[],
    hosts: HostResolver,
    rootNamespace: string,
    problems: ProblemList,
  ) {
    this.#sidecars = sidecars;
    this.#services = services;
    this.#hosts = hosts;
    this.#rootNamespace = rootNamespace;
    this.#problems = problems;
    const forAll = new Map<string, string>();
    for (const { namespace, title, spec } of sidecars) {
      if (spec.workloadSelector !== undefined) continue;
      const first = forAll.get(namespace);
      if (first === undefined) forAll.set(namespace, title);
      else problems.warn(title, "spec", `is ignored: ${first} applies to the same workloads`);
    }
  }

  of(viewer: Viewer): SidecarScope {
    const sidecar = this.sidecarOf(viewer);
    const hides = this.#services.flatMap((service, index) =>
      service.ports
        .filter(({ port }) => !this.#canSee(viewer, sidecar, service, port))
        .map(({ port }) => hiddenKey(index, port)),
    );
    const policy = sidecar?.spec.outboundTrafficPolicy;
    return {
      ...(hides.length === 0 ? {} : { hides }),
      ...(policy === undefined
        ? {}
        : { outboundPolicy: policy.mode === "ALLOW_ANY" ? "allow_any" : "registry_only" }),
    };
  }

  /**
   * The Sidecar that selects the workload, else its namespace's, else the mesh's. Among several,
   * the first wins. A fail-closed form that may not select the workload replaces no other Sidecar.
   */
  sidecarOf({ namespace, labels }: Viewer): Sidecar | undefined {
    const own = this.#sidecars.filter((one) => one.namespace === namespace);
    const isDefault = ({ spec }: Sidecar): boolean => spec.workloadSelector === undefined;
    const candidates = [
      ...own.filter(
        ({ spec: { workloadSelector: by } }) => by && labelsMatch(by.labels ?? {}, labels),
      ),
      ...own.filter(isDefault),
      ...this.#sidecars.filter((one) => one.namespace === this.#rootNamespace && isDefault(one)),
    ];
    const certain = candidates.findIndex((one) => !selectsMore(one));
    const [first, ...others] = certain < 0 ? candidates : candidates.slice(0, certain + 1);
    return first === undefined || others.length === 0 ? first : closedWith(first, others);
  }

  #canSee(
    viewer: Viewer,
    sidecar: Sidecar | undefined,
    common: ServiceSource,
    port: number,
  ): boolean {
    const service = sourceFor(common, viewer.namespace);
    if (!isExportedTo(viewer.namespace, service.namespace, service.exportTo)) return false;
    const { egress = [] } = sidecar?.spec ?? {};
    if (sidecar === undefined || egress.length === 0) return true;
    this.#problems.work?.spend(egress.length * COMPARISON_WORK);
    const ofPort = egress.filter((one) => one.port?.number === port);
    const listeners = ofPort.length > 0 ? ofPort : egress.filter((one) => one.port === undefined);
    return listeners.some(
      (one) => !isCalledExplicitly(one) && this.#imports(one, viewer.namespace, service),
    );
  }

  /** The explicit egress listeners, through which the workload calls services on a local port. */
  listenersOf(viewer: Viewer): readonly EgressListener[] {
    const { egress = [] } = this.sidecarOf(viewer)?.spec ?? {};
    return egress.filter(isCalledExplicitly).flatMap((listener) =>
      [...this.#portsOf(listener, viewer.namespace)].map(([number, services]) => ({
        address: canonicalAddress(listener.bind ?? "127.0.0.1") ?? "",
        port: number,
        isHttp: this.#isHttp(listener, number, services),
        services,
      })),
    );
  }

  /** Services behind a listener, by port. */
  #portsOf(listener: Listener, viewer: string): ReadonlyMap<number, readonly number[]> {
    const byPort = new Map<number, number[]>();
    const wanted = listener.port?.number;
    this.#services.forEach((common, index) => {
      const service = sourceFor(common, viewer);
      const isVisible = isExportedTo(viewer, service.namespace, service.exportTo);
      // A name below a wildcard is reached through the wildcard's service.
      if (service.within !== undefined) return;
      if (!isVisible || !this.#imports(listener, viewer, service)) return;
      for (const { port, protocol } of service.ports)
        if (protocol !== "udp" && port === (wanted ?? port))
          byPort.set(port, [...(byPort.get(port) ?? []), index]);
    });
    return byPort;
  }

  #isHttp({ port }: Listener, number: number, services: readonly number[]): boolean {
    if (port !== undefined)
      return portProtocol(port.protocol, port.name ?? "", number).protocol === "http";
    return services.every((index) =>
      this.#services[index]?.ports.some((one) => one.port === number && one.protocol === "http"),
    );
  }

  #imports(listener: Listener, own: string, { host, name, namespace }: ServiceSource): boolean {
    const { exact, wildcards } = this.#importsFrom(listener, own, namespace);
    if (exact.has(host)) return true;
    this.#problems.work?.spend((1 + 2 * wildcards.length) * COMPARISON_WORK);
    const names = [host, `${name}.${namespace}.svc.cluster.local`];
    return wildcards.some((wanted) => names.some((one) => wildcardMatches(wanted, one)));
  }

  /** The hosts that a listener of namespace `own` imports from `namespace`. */
  #importsFrom(listener: Listener, own: string, namespace: string): Imports {
    const byNamespaces = this.#imported.get(listener) ?? new Map<string, Imports>();
    this.#imported.set(listener, byNamespaces);
    const known = byNamespaces.get(`${own}/${namespace}`);
    if (known !== undefined) return known;
    this.#problems.work?.spendOn(listener);
    const wanted = listener.hosts.flatMap((text) => {
      const [of = "", host = ""] = text.split("/");
      return of === "*" || (of === "." ? own : of) === namespace ? host : [];
    });
    const exact = wanted.filter((host) => !host.startsWith("*"));
    const imports = {
      exact: new Set(exact.map((host) => this.#hosts.resolve(host, namespace))),
      wildcards: wanted.filter((host) => host.startsWith("*")),
    };
    byNamespaces.set(`${own}/${namespace}`, imports);
    return imports;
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
