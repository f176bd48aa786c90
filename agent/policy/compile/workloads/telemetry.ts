// Layers the Telemetry resources of a workload by Istio's rules: the mesh's, then its namespace's,
// then the one that selects it.
// https://istio.io/latest/docs/tasks/observability/telemetry/#scope-inheritance-and-overrides

import type { TelemetrySpec } from "../../../api/telemetry/telemetry.ts";
import { type Labels, labelsMatch } from "../../match/labels.ts";
import type { Telemetry } from "../../telemetry.ts";
import type { ProblemList, Rule } from "../inputs/rule.ts";
import type { Sources } from "../inputs/sources.ts";
import { checkAccessLogs, compileAccessLogs } from "./access-logs.ts";
import type { ProviderMesh } from "./ext-authz.ts";
import { checkMetrics, compileMetrics } from "./metrics.ts";
import { TelemetryProviders } from "./telemetry-providers.ts";
import { checkTracing, compileTracing } from "./tracing.ts";

type Resource = Rule<TelemetrySpec>;

interface Selected {
  readonly name: string;
  readonly namespace: string;
  readonly labels: Labels;
}

export class Telemetries {
  readonly #resources: readonly Resource[];
  readonly #providers: TelemetryProviders;
  readonly #rootNamespace: string;
  readonly #problems: ProblemList;

  constructor(
    sources: Sources,
    mesh: ProviderMesh & { readonly rootNamespace: string },
    problems: ProblemList,
  ) {
    this.#resources = sources.Telemetry;
    this.#providers = new TelemetryProviders(sources, mesh, problems);
    this.#rootNamespace = mesh.rootNamespace;
    this.#problems = problems;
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
      this.#oldest(namespace, `namespace ${namespace}`, (wanted) => wanted === undefined),
    );
    if (workload !== undefined) {
      const { namespace, name, labels } = workload;
      const selects = (wanted?: Labels) => wanted !== undefined && labelsMatch(wanted, labels);
      layers.push(this.#oldest(namespace, `${namespace}/${name}`, selects));
    }
    return layers.flatMap((one) => one?.spec ?? []);
  }

  #oldest(
    namespace: string,
    subject: string,
    applies: (wanted: Labels | undefined) => boolean,
  ): Resource | undefined {
    const [first, ...others] = this.#resources.filter(
      (one) => one.namespace === namespace && applies(wantedBy(one)),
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
const wantedBy = ({ spec: { selector } }: Resource): Labels | undefined =>
  Object.keys(selector?.matchLabels ?? {}).length === 0 ? undefined : selector?.matchLabels;
