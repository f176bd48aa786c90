// Evaluates the `hosts` of a Sidecar's egress listener, which import services and VirtualServices by
// the namespace that declares them.
// https://istio.io/latest/docs/reference/config/networking/sidecar/#IstioEgressListener
import type { SidecarSpec } from "#agent/api/networking/sidecar.ts";
import type { Rule } from "#agent/policy/compile/inputs/rule.ts";
import { COMPARISON_WORK, type WorkMeter } from "#agent/policy/compile/inputs/work-meter.ts";
import { coversHost, type HostResolver } from "#agent/policy/match/hosts.ts";

export type EgressSpec = NonNullable<SidecarSpec["egress"]>[number];
type RouteRule = Rule<{ readonly hosts: readonly string[] }>;

interface Patterns {
  /** Canonical hosts, and short names as they are written. */
  readonly exact: ReadonlySet<string>;
  readonly wildcards: readonly string[];
}

export class EgressHosts {
  readonly listener: EgressSpec;
  readonly #clientNamespace: string;
  readonly #hosts: HostResolver;
  readonly #work: WorkMeter | undefined;
  readonly #byNamespace = new Map<string, { imported: Patterns; excluded: Patterns }>();
  readonly #byRule = new Map<RouteRule, boolean>();

  constructor(
    listener: EgressSpec,
    clientNamespace: string,
    hosts: HostResolver,
    work: WorkMeter | undefined,
  ) {
    this.listener = listener;
    this.#clientNamespace = clientNamespace;
    this.#hosts = hosts;
    this.#work = work;
  }

  /** `host` is canonical, and `namespace` declares it. */
  importsService({
    host,
    namespace,
  }: {
    readonly host: string;
    readonly namespace: string;
  }): boolean {
    const { imported, excluded } = this.#patternsFor(namespace);
    return this.#covers(imported, host) && !this.#covers(excluded, host);
  }

  /** As in Istio, one host that overlaps an imported host imports the whole VirtualService. */
  importsRoutes(rule: RouteRule): boolean {
    const { imported, excluded } = this.#patternsFor(rule.namespace);
    return this.#byRule.getOrInsertComputed(rule, () =>
      rule.spec.hosts
        .map((written) => this.#hosts.resolve(written, rule.namespace))
        .some((host) => this.#overlaps(imported, host) && !this.#covers(excluded, host)),
    );
  }

  #covers({ exact, wildcards }: Patterns, host: string): boolean {
    if (exact.has(host)) return true;
    if (wildcards.length === 0) return false;
    this.#work?.spend((1 + 2 * wildcards.length) * COMPARISON_WORK);
    return wildcards.some((pattern) => coversHost(pattern, host));
  }

  #overlaps(patterns: Patterns, host: string): boolean {
    if (this.#covers(patterns, host)) return true;
    const { exact, wildcards } = patterns;
    // A short name also imports the routes for a service of that name in another namespace.
    if (!host.startsWith("*")) return exact.has(host.replace(/\.[^.]+\.mesh$/, ""));
    this.#work?.spend((exact.size + wildcards.length) * COMPARISON_WORK);
    return [...exact, ...wildcards].some((name) => coversHost(host, name));
  }

  #patternsFor(namespace: string) {
    return this.#byNamespace.getOrInsertComputed(namespace, () => {
      this.#work?.spendOn(this.listener);
      const names = ["*", namespace, ...(namespace === this.#clientNamespace ? ["."] : [])];
      return {
        imported: this.#read(names, namespace),
        excluded: this.#read(["~", ...names.map((name) => `~${name}`)], namespace),
      };
    });
  }

  /** Reads the entries that have one of these prefixes before their slash. */
  #read(prefixes: readonly string[], namespace: string): Patterns {
    const hosts = this.listener.hosts.flatMap((text) => {
      const [prefix = "", host = ""] = text.split("/");
      return prefixes.includes(prefix) ? host : [];
    });
    const exact = hosts.filter((host) => !host.startsWith("*"));
    return {
      exact: new Set([...exact, ...exact.map((host) => this.#hosts.resolve(host, namespace))]),
      wildcards: hosts
        .filter((host) => host.startsWith("*"))
        .map((host) => this.#hosts.resolve(host, namespace)),
    };
  }
}
