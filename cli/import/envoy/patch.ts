// One patch of an EnvoyFilter, with the workloads that it selects.
// https://istio.io/latest/docs/reference/config/networking/envoy-filter/
import { CONTEXTS } from "#agent/api/extensions/envoy-patches.ts";
import type { SpecPath } from "#agent/api/extensions/plugin-code.ts";
import { ProtoMessage } from "#agent/api/extensions/proto-json.ts";
import type { SpecOfKind } from "#agent/api/resource.ts";
import { ROOT_NAMESPACE } from "#agent/api/schema/constants.ts";
import type { Mapping, ResourceDocument } from "#agent/api/schema/document.ts";
import { type Labels, labelsMatch } from "#agent/policy/match/labels.ts";

export interface Origin {
  readonly location: string;
  readonly title: string;
}

export interface Workload {
  readonly metadata: ResourceDocument["metadata"];
  readonly spec: SpecOfKind["Workload"];
}

export interface EnvoyFilter extends Origin {
  /** Valid, but with a placeholder for its patches. */
  readonly document: ResourceDocument;
  readonly namespace: string;
  readonly labels: Labels | undefined;
  readonly targetRefs: readonly { readonly kind: string; readonly name: string }[] | undefined;
  readonly priority: number;
  readonly selectsGateways: boolean;
  /** The selected ones among the Workloads of the input and the mesh. */
  readonly workloads: readonly Workload[];
  /** `NAMESPACE/NAME` of the Gateways that only other Workloads serve. */
  readonly otherGateways: readonly string[];
}

/** The next action if a patch refers to a resource that the import does not have. */
export const ADD_RESOURCES = "give --server to read the mesh's resources, or add them to the input";

/** Ends the translation of one patch, which is then reported as a loss. */
export class Untranslatable extends Error {
  readonly hint: string;
  readonly path: SpecPath;

  constructor(reason: string, hint = "write the resource by hand", path: SpecPath = []) {
    super(reason);
    this.hint = hint;
    this.path = path;
  }
}

export function unsupported(message: ProtoMessage): never {
  const reason = `${message.keys().join(" with ") || "an empty value"} has no equivalent`;
  throw new Untranslatable(reason, undefined, message.path);
}

export class Patch {
  readonly filter: EnvoyFilter;
  readonly written: unknown;
  readonly root: ProtoMessage;
  readonly match: ProtoMessage;
  readonly value: ProtoMessage;
  readonly applyTo: string;
  readonly operation: string;
  readonly context: (typeof CONTEXTS)[number];
  /** The name of the filter or cluster that the patch adds. */
  readonly name: string;
  /** The filter next to which it is inserted. */
  readonly neighbour: string;
  /** The filter's type in the form of `shortType`, and its configuration. */
  readonly type: string;
  readonly config: ProtoMessage;
  /** The patches that replace this one in the EnvoyFilter. They add plug-ins and name their clusters. */
  readonly replacements: Mapping[] = [];
  /** False once the patch is reported or copied as a whole. */
  reportsFields = true;

  constructor(filter: EnvoyFilter, written: unknown, path: SpecPath) {
    this.filter = filter;
    this.written = written;
    this.root = new ProtoMessage(written, path);
    this.match = this.root.message("match");
    this.value = this.root.at("patch.value");
    this.applyTo = this.root.text("apply_to") ?? "";
    this.operation = this.root.message("patch").text("operation") ?? "";
    const context = this.match.oneOf("context", CONTEXTS) ?? "ANY";
    this.context = context === "ANY" ? impliedContext(filter, written) : context;
    this.name = this.value.text("name") ?? "";
    const matched = this.match.at("listener.filter_chain.filter");
    const networkFilter = matched.text("name") ?? "";
    this.neighbour = matched.message("sub_filter").text("name") ?? "";
    const { type, config } = typedConfig(this.value);
    this.type = type || shortType(this.neighbour || networkFilter);
    this.config = config;
  }

  get isInsertion(): boolean {
    return /^(?:ADD|INSERT_(?:BEFORE|AFTER|FIRST))$/.test(this.operation);
  }

  get changesRoutes(): boolean {
    return this.operation === "MERGE" && ROUTE_LEVELS.includes(this.applyTo);
  }

  /** The filter's Workloads that have this patch's context. */
  get workloads(): Workload[] {
    return this.filter.workloads.filter((workload) => this.appliesTo(workload));
  }

  appliesTo({ metadata, spec }: Workload): boolean {
    const isGateway = spec.process.agent === true;
    return (
      this.selects(metadata) &&
      (this.context === "ANY" || isGateway === (this.context === "GATEWAY"))
    );
  }

  /** A route patch's settings by filter name. Envoy's v2 also had an untyped field for them. */
  get filterConfigs(): ProtoMessage {
    const isUntyped = this.value.has("per_filter_config");
    return this.value.message(isUntyped ? "per_filter_config" : "typed_per_filter_config");
  }

  /** The key in `filterConfigs` for the filter with this name. */
  configKey(name: string): string | undefined {
    return this.filterConfigs.keys().find((key) => shortType(key) === shortType(name));
  }

  selects({ namespace, labels }: { namespace: string; labels?: Labels | undefined }): boolean {
    return (
      [namespace, ROOT_NAMESPACE].includes(this.filter.namespace) &&
      labelsMatch(this.filter.labels ?? {}, labels ?? {})
    );
  }

  /** True if this patch applies to every workload of `other`, and shares a context with it. */
  covers(other: Patch): boolean {
    const { targetRefs = other.filter.targetRefs } = this.filter;
    // Istio's gateways have several labels, and related EnvoyFilters often use different ones.
    const hasSameGateways =
      other.filter.selectsGateways &&
      other.workloads.length > 0 &&
      other.workloads.every(({ metadata }) => this.selects(metadata));
    return (
      (this.selects(other.filter) || hasSameGateways) &&
      JSON.stringify(targetRefs) === JSON.stringify(other.filter.targetRefs) &&
      (this.context === other.context || [this.context, other.context].includes("ANY"))
    );
  }
}

function impliedContext(filter: EnvoyFilter, written: unknown): Patch["context"] {
  if (filter.selectsGateways) return "GATEWAY";
  const match = new ProtoMessage(written).message("match");
  const isInbound = ["listener", "route_configuration", "route_configuration.vhost"].some((path) =>
    /^(?:virtualInbound$|inbound\|)/.test(match.at(path).text("name") ?? ""),
  );
  return isInbound ? "SIDECAR_INBOUND" : "ANY";
}

/** The most specific first. */
export const ROUTE_LEVELS = ["HTTP_ROUTE", "VIRTUAL_HOST", "ROUTE_CONFIGURATION"];

/** Gives one name, such as `extauthz`, to a filter's types in v2 and v3, and to its old and new names. */
export const shortType = (name: string): string =>
  name
    .replace(/\.v\d\w*\.\w+$/, "")
    .replace(
      /^envoy\.(?:extensions\.|config\.)?(?:filters?\.)?(?:http\.|network\.|listener\.)?/,
      "",
    )
    .replaceAll("_", "");

export function typedConfig(extension: ProtoMessage): { type: string; config: ProtoMessage } {
  const name = extension.text("name") ?? "";
  const { type, message } = extension.any(extension.has("config") ? "config" : "typed_config");
  return { type: shortType(type || name), config: message };
}

const DIVISORS = { HUNDRED: 1, TEN_THOUSAND: 100, MILLION: 10_000 };

/** Returns a FractionalPercent from 0, its default, to 100. */
export function readPercent(fraction: ProtoMessage): number {
  const denominator = fraction.oneOf("denominator", ["HUNDRED", "TEN_THOUSAND", "MILLION"]);
  return Math.min(100, (fraction.count("numerator") ?? 0) / DIVISORS[denominator ?? "HUNDRED"]);
}

export const unlessEmpty = <T>(items: readonly T[]): readonly T[] | undefined =>
  items.length === 0 ? undefined : items;
