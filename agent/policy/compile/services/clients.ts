// Groups the workloads of a host into clients that share routes and clusters, and evaluates the
// `egress` hosts of their Sidecars.
// https://istio.io/latest/docs/reference/config/networking/sidecar/
import type { SidecarSpec } from "#agent/api/networking/sidecar.ts";
import type { ProblemList, Rule } from "#agent/policy/compile/inputs/rule.ts";
import type { Sources } from "#agent/policy/compile/inputs/sources.ts";
import { COMPARISON_WORK } from "#agent/policy/compile/inputs/work-meter.ts";
import { closedIngress, SELECTS_MORE } from "#agent/policy/fail-closed/closed-services.ts";
import { namespaceOf } from "#agent/policy/match/exported.ts";
import type { HostResolver } from "#agent/policy/match/hosts.ts";
import { type Labels, labelsMatch } from "#agent/policy/match/labels.ts";
import { EgressHosts } from "./egress-hosts.ts";

type Sidecar = Rule<SidecarSpec>;

export interface Viewer {
  /** Absent for processes of no workload. */
  readonly name?: string;
  readonly namespace: string;
  readonly labels: Labels;
}

interface ClientsDeps {
  readonly sources: Pick<Sources, "Sidecar" | "DestinationRule">;
  readonly rootNamespace: string;
  /** Called at most once, and only if a Sidecar with `egress` applies. */
  readonly createResolver: () => HostResolver;
  readonly problems: ProblemList;
}

export class Clients {
  /** The namespaces of the workloads, sorted. */
  readonly namespaces: readonly string[];
  /** All client keys (exported.ts): the namespaces, then the workloads that a rule selects. */
  readonly keys: readonly string[];
  readonly #deps: ClientsDeps;
  readonly #selected = new Map<string, Viewer>();
  readonly #egress = new Map<string, readonly EgressHosts[]>();
  #hosts: HostResolver | undefined;

  constructor(workloads: readonly Required<Viewer>[], deps: ClientsDeps) {
    this.#deps = deps;
    const { Sidecar, DestinationRule } = deps.sources;
    const selectors = [
      ...Sidecar.flatMap(({ namespace, spec: { workloadSelector: selector } }) =>
        selector ? { namespace, labels: selector.labels ?? {} } : [],
      ),
      ...DestinationRule.flatMap(({ namespace, spec: { workloadSelector: selector } }) =>
        selector ? { namespace, labels: selector.matchLabels ?? {} } : [],
      ),
    ];
    for (const workload of workloads) {
      const isSelected = selectors.some(
        ({ namespace, labels }) =>
          namespace === workload.namespace && labelsMatch(labels, workload.labels),
      );
      if (isSelected) this.#selected.set(`${workload.namespace}/${workload.name}`, workload);
    }
    this.namespaces = [...new Set(workloads.map(({ namespace }) => namespace))].sort();
    this.keys = [...this.namespaces, ...this.#selected.keys()];
  }

  keyOf({ namespace, name = "" }: Viewer): string {
    return this.#selected.has(`${namespace}/${name}`) ? `${namespace}/${name}` : namespace;
  }

  /** Undefined if no rule selects the client. */
  labelsOf(client: string): Labels | undefined {
    return this.#selected.get(client)?.labels;
  }

  /**
   * The Sidecar that selects the workload, else its namespace's, else the mesh's. Among several,
   * the first wins. A fail-closed form that may not select the workload replaces no other Sidecar.
   */
  sidecarOf({ namespace, labels }: Viewer): Sidecar | undefined {
    const { sources, rootNamespace } = this.#deps;
    const own = sources.Sidecar.filter((sidecar) => sidecar.namespace === namespace);
    const isDefault = ({ spec }: Sidecar): boolean => spec.workloadSelector === undefined;
    const candidates = [
      ...own.filter(
        ({ spec: { workloadSelector: by } }) => by && labelsMatch(by.labels ?? {}, labels),
      ),
      ...own.filter(isDefault),
      ...sources.Sidecar.filter(
        (sidecar) => sidecar.namespace === rootNamespace && isDefault(sidecar),
      ),
    ];
    const certain = candidates.findIndex((sidecar) => !selectsMore(sidecar));
    const [first, ...others] = certain < 0 ? candidates : candidates.slice(0, certain + 1);
    return first === undefined || others.length === 0 ? first : closedWith(first, others);
  }

  /** The egress listeners of the client's Sidecar. Empty: the client imports everything. */
  egressOf(client: string): readonly EgressHosts[] {
    let egress = this.#egress.get(client);
    if (egress !== undefined) return egress;
    const namespace = namespaceOf(client);
    const sidecar = this.sidecarOf({ namespace, labels: this.labelsOf(client) ?? {} });
    egress = (sidecar?.spec.egress ?? []).map((listener) => {
      this.#hosts ??= this.#deps.createResolver();
      return new EgressHosts(listener, namespace, this.#hosts, this.#deps.problems.work);
    });
    this.#egress.set(client, egress);
    return egress;
  }

  /** The listener of that port, else the one without a port. */
  egressAt(client: string, port: number): EgressHosts | undefined {
    const egress = this.egressOf(client);
    this.#deps.problems.work?.spend(egress.length * COMPARISON_WORK);
    // The schema allows a listener without a port only as the last one.
    return egress.find(({ listener }) => (listener.port?.number ?? port) === port);
  }
}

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
