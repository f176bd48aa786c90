// Provider lookup and side matching, shared by the metrics, tracing and access log compilers.

import type { ExtensionProviderSpec } from "#agent/api/ironmesh/mesh-config.ts";
import { milliseconds } from "#agent/api/schema/duration.ts";
import type { OtlpEndpointSpec } from "#agent/api/telemetry/otlp-provider.ts";
import type { WorkloadMode } from "#agent/api/telemetry/telemetry.ts";
import type { ProblemList } from "#agent/policy/compile/inputs/rule.ts";
import type { Sources } from "#agent/policy/compile/inputs/sources.ts";
import type { Collector, Side } from "#agent/policy/telemetry.ts";
import { findProviderPort, type ProviderMesh } from "./ext-authz.ts";

const TIMEOUT_MS = 10_000;

export const matchesSide = (mode: WorkloadMode, side: Side): boolean =>
  mode !== (side === "client" ? "SERVER" : "CLIENT");

export class TelemetryProviders {
  readonly config: Sources["MeshConfig"][number] | undefined;
  readonly #problems: ProblemList;
  readonly #collectors = new Map<string, Collector>();

  /** Warns about each collector that agents cannot reach. */
  constructor({ MeshConfig: [config] }: Sources, mesh: ProviderMesh, problems: ProblemList) {
    this.config = config;
    this.#problems = problems;
    config?.spec.extensionProviders?.forEach(({ name, opentelemetry, envoyOtelAls }, i) => {
      const spec = opentelemetry ?? envoyOtelAls;
      if (spec === undefined) return;
      const found = findProviderPort(spec, config.namespace, mesh, spec.http === undefined);
      if (typeof found !== "string") this.#collectors.set(name, collectorOf(name, spec, found));
      else
        problems.warn(
          config.title,
          `spec.extensionProviders[${i}]`,
          `${found}; agents export nothing to it`,
        );
    });
  }

  named(name: string | undefined): ExtensionProviderSpec | undefined {
    return this.config?.spec.extensionProviders?.find((one) => one.name === name);
  }

  /**
   * Returns undefined if the provider does not exist, does not use OTLP, or has no reachable
   * service.
   */
  collector(name: string | undefined): Collector | undefined {
    return name === undefined ? undefined : this.#collectors.get(name);
  }

  /** Warns at `path` of `document` unless the provider exists and is of one of these forms. */
  expect(
    name: string,
    forms: readonly (keyof ExtensionProviderSpec)[],
    document: string,
    path: string,
  ): void {
    const provider = this.named(name);
    if (forms.some((form) => provider?.[form] !== undefined)) return;
    const reason =
      provider === undefined
        ? "is not in the MeshConfig's `extensionProviders`: add it there"
        : `is a provider of another kind: name one with \`${forms.join("` or `")}\``;
    this.#problems.warn(document, path, `${JSON.stringify(name)} ${reason}`);
  }
}

function collectorOf(
  name: string,
  { grpc, http }: OtlpEndpointSpec,
  { host, port }: Pick<Collector, "host" | "port">,
): Collector {
  const headers = http?.headers ?? grpc?.initialMetadata ?? [];
  const encoding = http?.encoding === "JSON" ? "json" : "protobuf";
  return {
    name,
    host,
    port,
    form: http === undefined ? "grpc" : encoding,
    ...(http?.path === undefined ? {} : { path: http.path }),
    headers: headers.map((one) => [one.name.toLowerCase(), one.value]),
    timeoutMs: milliseconds((http ?? grpc)?.timeout, TIMEOUT_MS),
  };
}
