// Layers the Telemetry resources of a workload by Istio's rules: the mesh's, then its namespace's,
// then the one that selects it.
// https://istio.io/latest/docs/tasks/observability/telemetry/#scope-inheritance-and-overrides

import type { TelemetrySpec } from "#agent/api/telemetry/telemetry.ts";
import type { ProblemList, Rule } from "#agent/policy/compile/inputs/rule.ts";
import type { Sources } from "#agent/policy/compile/inputs/sources.ts";
import type { Telemetry } from "#agent/policy/telemetry.ts";
import { checkAccessLogs, compileAccessLogs } from "./access-logs.ts";
import type { ProviderMesh } from "./ext-authz.ts";
import { checkMetrics, compileMetrics } from "./metrics.ts";
import { type PolicyTarget, policyScopeOf } from "./policy-targets.ts";
import { TelemetryProviders } from "./telemetry-providers.ts";
import { checkTracing, compileTracing } from "./tracing.ts";
import { policyTargetOf } from "./workloads.ts";

type Resource = Rule<TelemetrySpec>;

interface Selected extends PolicyTarget {
  readonly name: string;
}

export class Telemetries {
  readonly #resources: readonly Resource[];
  readonly #providers: TelemetryProviders;
  readonly #rootNamespace: string;
  readonly #problems: ProblemList;
  /** Adds the resources that `targetRefs` can name. */
  readonly #asTarget: (workload: Selected) => PolicyTarget;

  constructor(
    sources: Sources,
    mesh: ProviderMesh & { readonly rootNamespace: string },
    problems: ProblemList,
  ) {
    this.#resources = sources.Telemetry;
    this.#providers = new TelemetryProviders(sources, mesh, problems);
    this.#rootNamespace = mesh.rootNamespace;
    this.#problems = problems;
    const hasTargets = this.#resources.some(({ spec }) => spec.targetRefs !== undefined);
    this.#asTarget = (workload) => {
      const isSame = ({ namespace, name }: Selected) =>
        namespace === workload.namespace && name === workload.name;
      const source = hasTargets ? sources.Workload.find(isSame) : undefined;
      return source === undefined ? workload : policyTargetOf(source, sources, mesh.hosts);
    };
    checkMetrics(this.#resources, this.#providers);
    checkTracing(this.#resources, this.#providers);
    checkAccessLogs(this.#resources, this.#providers);
  }

  /**
   * Returns fields to spread into the workload. Without a workload, it returns the mesh's
   * Telemetry, for processes of no workload.
   */
  of(workload?: Selected): { readonly telemetry?: Telemetry } {
    const layers = this.#layersOf(workload);
    const telemetry: Telemetry = {
      ...compileMetrics(layers, this.#providers),
      ...compileTracing(layers, this.#providers),
      ...compileAccessLogs(layers, this.#providers),
    };
    return Object.keys(telemetry).length === 0 ? {} : { telemetry };
  }

  /** At most three layers, widest first. Each overrides those before it. */
  #layersOf(workload: Selected | undefined): TelemetrySpec[] {
    const namespaces = new Set([this.#rootNamespace, workload?.namespace ?? this.#rootNamespace]);
    const layers = [...namespaces].map((namespace) =>
      this.#oldest(namespace, `namespace ${namespace}`, (one) => !isSelective(one)),
    );
    if (workload !== undefined) {
      const { namespace, name } = workload;
      const target = this.#asTarget(workload);
      const selects = (one: Resource) =>
        isSelective(one) && policyScopeOf(one, target, "") !== undefined;
      layers.push(this.#oldest(namespace, `${namespace}/${name}`, selects));
      // The owner of a Gateway must not read the other traffic of a shared gateway workload.
      for (const one of this.#resources)
        if (one.namespace !== namespace && selects(one))
          this.#problems.warn(
            one.title,
            "spec.targetRefs",
            `is ignored for ${namespace}/${name}, which is in another namespace: write a Telemetry there`,
          );
    }
    return layers.flatMap((one) => one?.spec ?? []);
  }

  #oldest(
    namespace: string,
    subject: string,
    applies: (one: Resource) => boolean,
  ): Resource | undefined {
    const [first, ...others] = this.#resources.filter(
      (one) => one.namespace === namespace && applies(one),
    );
    for (const { title } of others)
      this.#problems.warn(
        title,
        "spec.selector",
        `is ignored for ${subject}, because ${first?.title} is older: merge the two`,
      );
    return first;
  }
}

/** An empty selector counts as none, as in Istio. */
const isSelective = ({ spec: { selector, targetRefs } }: Resource): boolean =>
  targetRefs !== undefined || Object.keys(selector?.matchLabels ?? {}).length > 0;
