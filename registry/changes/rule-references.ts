// The names by which a rule can refer to services and to other rules. The trial's slice follows them (dry-compile-slice.ts).
import type { ResourceDocument } from "../../agent/api/schema/document.ts";

/** The hosts that an Istio rule is for, as it writes them. */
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

/** Among a rule's words if it has the field `delegate`. No DNS label looks like it. */
const DELEGATE = "/delegate";
const namesCache = new WeakMap<ResourceDocument, ReadonlySet<string>>();

/** The first label of the document's name, and of each part between slashes of each text in its spec. */
export function referencedNames(document: ResourceDocument): ReadonlySet<string> {
  const known = namesCache.get(document);
  if (known !== undefined) return known;
  const found = new Set([nameOf(document)]);
  const visit = (value: unknown): void => {
    if (typeof value === "string") for (const part of value.split("/")) found.add(labelOf(part));
    if (typeof value !== "object" || value === null) return;
    if (Object.hasOwn(value, "delegate")) found.add(DELEGATE);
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

/** `some` and the delegates that they name, in the order of `all`. */
export function withDelegates(
  some: readonly ResourceDocument[],
  all: readonly ResourceDocument[],
): ResourceDocument[] {
  const included = new Set(some);
  const names = new Set(some.filter(isParent).flatMap((one) => [...referencedNames(one)]));
  return all.filter((one) => included.has(one) || (isDelegate(one) && names.has(nameOf(one))));
}

export const isParent = (one: ResourceDocument): boolean =>
  one.kind === "VirtualService" && referencedNames(one).has(DELEGATE);
export const isDelegate = (one: ResourceDocument): boolean =>
  one.kind === "VirtualService" && hostsIn(one).length === 0;
