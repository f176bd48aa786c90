// Extracts the names by which a rule could refer to services and other rules. dry-compile-slice.ts
// uses them to find what a change affects.
import { readWorkload } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";

/** The hosts of an Istio rule, as written. */
export function hostsIn({ spec }: ResourceDocument): readonly string[] {
  const { host, hosts = [] } = spec as {
    readonly host?: string;
    readonly hosts?: readonly string[];
  };
  return host === undefined ? hosts : [host, ...hosts];
}

export function mentions(document: ResourceDocument, names: ReadonlySet<string>): boolean {
  for (const name of referencedNames(document)) if (names.has(name)) return true;
  return false;
}

/** Marker among a rule's names if it has a `delegate` field. It cannot collide with a DNS label. */
const DELEGATE = "/delegate";
/** The same for a `gateways` field. */
export const GATEWAYS = "/gateways";
const namesCache = new WeakMap<ResourceDocument, ReadonlySet<string>>();

/**
 * The first DNS label of the document's name, and of every slash-separated part of every string in
 * its spec.
 */
export function referencedNames(document: ResourceDocument): ReadonlySet<string> {
  const known = namesCache.get(document);
  if (known !== undefined) return known;
  const found = new Set([nameOf(document)]);
  const visit = (value: unknown): void => {
    if (typeof value === "string") for (const part of value.split("/")) found.add(labelOf(part));
    if (typeof value !== "object" || value === null) return;
    if (Object.hasOwn(value, "delegate")) found.add(DELEGATE);
    if (Object.hasOwn(value, "gateways")) found.add(GATEWAYS);
    for (const inner of Object.values(value)) visit(inner);
  };
  visit(document.spec);
  namesCache.set(document, found);
  return found;
}

export function labelOf(name: string): string {
  const [dot, colon] = [name.indexOf("."), name.indexOf(":")];
  const end = dot < 0 || (colon >= 0 && colon < dot) ? colon : dot;
  return (end < 0 ? name : name.slice(0, end)).toLowerCase();
}

export const nameOf = ({ metadata }: ResourceDocument): string => labelOf(metadata.name);

export const isParent = (one: ResourceDocument): boolean =>
  one.kind === "VirtualService" && referencedNames(one).has(DELEGATE);
export const isDelegate = (one: ResourceDocument): boolean =>
  one.kind === "VirtualService" && hostsIn(one).length === 0;

export const isGateway = (workload: ResourceDocument): boolean =>
  readWorkload(workload).process.agent === true;

/** True if the rule names services by wildcard, or selects endpoints or clients by label. */
export const isWide = (rule: ResourceDocument): boolean =>
  (rule.spec as { readonly workloadSelector?: unknown }).workloadSelector !== undefined ||
  hostsIn(rule).some((one) => one.includes("*"));
