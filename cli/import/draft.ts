// Accumulates the result of a Consul import: resources, losses, and the mapping of Consul's service
// names to ours.

import { type Kind, typeOf } from "#agent/api/kinds.ts";
import { checkResource } from "#agent/api/parse-resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import { Entries } from "./consul/entries.ts";
import type { ConsulInput } from "./consul/input.ts";
import type { Advice, Loss } from "./losses.ts";

/** Set on every imported resource, with the value `consul` or `envoyfilter`. */
export const ORIGIN_LABEL = "ironmesh.dev/imported-from";

export interface ImportOptions {
  /** Namespace of the resources, and of the Workloads that they refer to. */
  readonly namespace: string;
  /** With `namespace`, the default verdict also applies to services that are not in the import. */
  readonly scope: "namespace" | "services";
  /** Maps Consul's names to ours. */
  readonly renames: ReadonlyMap<string, string>;
}

/** Kinds that can be omitted without admitting any additional client. */
const DISPENSABLE: readonly Kind[] = ["RequestAuthentication", "Gateway", "RateLimit"];

export class Draft {
  readonly input: ConsulInput;
  readonly options: ImportOptions;
  readonly losses: Loss[];
  readonly entries: Entries;
  /** Our names of the Workloads that resources select by the label `app`. */
  readonly labelled = new Set<string>();
  /** Maps our names to Consul's. */
  readonly names = new Map<string, string>();
  readonly #resources: ResourceDocument[] = [];

  constructor(input: ConsulInput, options: ImportOptions) {
    this.input = input;
    this.options = options;
    this.losses = [...(input.losses ?? [])];
    this.entries = new Entries(input, this.losses);
  }

  /** Our name of a service, which is also its service account. Throws when two services would share it. */
  nameOf(service: string): string {
    const name = this.options.renames.get(service) ?? labelOf(service);
    const first = this.names.get(name);
    if (first === service) return name;
    if (name === "" || first !== undefined)
      throw new CommandFailure(
        name === ""
          ? `the name of the service ${JSON.stringify(service)} cannot be converted to a DNS label`
          : `the services ${JSON.stringify(first)} and ${JSON.stringify(service)} would both be ${name}, and share their rights`,
        "give it another name: --rename OLD=NEW",
      );
    this.names.set(name, service);
    if (name !== service)
      this.report(`service/${service}`, [
        "todo",
        `the service is named ${name} here`,
        `use ${name} in its Workload and in its callers`,
      ]);
    return name;
  }

  hostOf(service: string): string {
    return `${this.nameOf(service)}.${this.options.namespace}.mesh`;
  }

  /** The labels by which a resource selects the service's Workloads. */
  labelsOf(service: string): { readonly app: string } {
    const app = this.nameOf(service);
    this.labelled.add(app);
    return { app };
  }

  /** `consul-SERVICE.PART`. No service has a dot in its name here, so names cannot collide. */
  titleOf(service: string, ...parts: readonly (string | number)[]): string {
    return [`consul-${this.nameOf(service)}`, ...parts].join(".");
  }

  report(entry: string, [effect, reason, hint]: Advice): void {
    this.losses.push({ effect, entry, path: "", reason, hint });
  }

  /**
   * Validates and adds a resource. Undefined fields in `spec` are omitted. Throws if an invalid
   * resource cannot safely be left out.
   */
  add(kind: Kind, name: string, spec: object, namespace = this.options.namespace): void {
    const metadata = { name, namespace, labels: { [ORIGIN_LABEL]: "consul" } };
    const plain: unknown = JSON.parse(JSON.stringify(spec));
    const document = { ...typeOf(kind), metadata, spec: plain };
    const error = checkResource(document).problems.find(({ severity }) => severity === "error");
    if (error === undefined) {
      this.#resources.push(document);
      return;
    }
    const reason = `cannot be written: its ${error.path} ${error.reason}`;
    const next = "change the config entry that it comes from, and import again";
    if (!DISPENSABLE.includes(kind)) throw new CommandFailure(`${kind} ${name} ${reason}`, next);
    this.report(`${kind} ${name}`, [kind === "RateLimit" ? "differs" : "refuses", reason, next]);
  }

  /** The resources in a stable order. */
  resources(): readonly ResourceDocument[] {
    const keyOf = ({ kind, metadata }: ResourceDocument): string => `${kind} ${metadata.name}`;
    return this.#resources.toSorted((a, b) => (keyOf(a) < keyOf(b) ? -1 : 1));
  }
}

/** Converts text to the nearest DNS label (RFC 1123). Empty if there is none. */
export const labelOf = (text: string): string =>
  text
    .toLowerCase()
    .replaceAll(/[^a-z0-9-]/g, "-")
    .slice(0, 63)
    .replaceAll(/^-+|-+$/g, "");

/** Returns undefined for an empty list or object, which resources must not contain. */
export const filled = <T extends object>(value: T): T | undefined =>
  Object.values(value).some((one) => one !== undefined) ? value : undefined;

/** Returns undefined for zero and negative durations. */
export function durationText(ms: number): string | undefined {
  if (ms <= 0) return undefined;
  return ms % 1_000 === 0 ? `${ms / 1_000}s` : `${ms}ms`;
}

export const sorted = (names: Iterable<string>): string[] => [...new Set(names)].sort();
