// The differences of docs/reference/precedence.md. Each rewrites a set into one that means in Istio
// what the original means in Ironmesh. So the real istiod also predicts our results where they differ.
import type { Json } from "#test/differential/envoy-config.ts";
import type { Tenant } from "#test/support/policy/tenant-host.ts";
import { HOST, OTHER_HOST } from "./sets.ts";

/** May change the documents in place. */
type Rewrite = (set: Json[], client: Tenant) => Json[];

const ofKind = (set: readonly Json[], wanted: string): Json[] =>
  set.filter(({ kind }) => kind === wanted);

/** The ServiceEntries of the same namespace and host, with this one. */
const siblingsOf = (entry: Json, set: readonly Json[]): Json[] =>
  ofKind(set, "ServiceEntry").filter(
    ({ metadata, spec }) =>
      metadata.namespace === entry["metadata"].namespace &&
      spec.hosts[0] === entry["spec"].hosts[0],
  );

const isPublic = ({ spec }: Json): boolean => spec.exportTo?.includes("*") ?? true;

function appliesTo({ kind, metadata, spec }: Json, { namespace, name }: Tenant): boolean {
  const isLocal = metadata.namespace === namespace;
  if (kind === "DestinationRule" && spec.workloadSelector)
    return isLocal && spec.workloadSelector.matchLabels.app === name;
  const names = ["*", namespace, ...(isLocal ? ["."] : [])];
  return spec.exportTo?.some((exported: string) => names.includes(exported)) ?? true;
}

/** By the title of their row. They apply in this order. */
export const REWRITES: Readonly<Record<string, Rewrite>> = {
  "Rule for a name below a wildcard": (set) => {
    const entries = ofKind(set, "ServiceEntry");
    const hasHost = ({ spec }: Json): boolean => (spec.host ?? spec.hosts?.[0]) === HOST;
    if (set.some(hasHost) && !entries.some(hasHost))
      for (const { spec } of entries) if (spec.hosts[0] !== OTHER_HOST) spec.hosts = [HOST];
    return set;
  },
  "Resource for other clients": (set, client) =>
    set.filter((document) => document["kind"] === "VirtualService" || appliesTo(document, client)),
  "Other name for the same port": (set) =>
    JSON.parse(JSON.stringify(set).replaceAll("-renamed", "")),
  "Other resolution for the same port": (set) => {
    const original = structuredClone(set);
    for (const entry of ofKind(set, "ServiceEntry")) {
      const ranked = siblingsOf(entry, original).sort(
        (a, b) => Number(isPublic(a)) - Number(isPublic(b)),
      );
      const resolutionAt = (port: Json): string =>
        ranked.find(({ spec }) =>
          spec.ports.some(({ number }: Json) => number === port["number"]),
        )?.["spec"].resolution;
      const { spec } = entry;
      spec.ports = spec.ports.filter((port: Json) => resolutionAt(port) === spec.resolution);
    }
    return set;
  },
  // Each entry gets an older copy with all ports and no endpoints.
  "Ports of unlike ServiceEntries": (set) =>
    set.flatMap((document) => {
      const { kind, metadata, spec } = document;
      const siblings = kind === "ServiceEntry" ? siblingsOf(document, set) : [];
      if (siblings.length < 2) return document;
      const all = siblings.flatMap((sibling) => sibling["spec"].ports);
      const ports = [...new Map(all.map((port) => [port.number, port])).values()];
      const { hosts, addresses, exportTo } = spec;
      const copy = {
        ...document,
        metadata: { ...metadata, name: `${metadata.name}-ports` },
        spec: { hosts, addresses, exportTo, ports, resolution: "STATIC" },
      };
      return [copy, document];
    }),
  "Root namespace in a longer list": (set, { namespace }) => {
    for (const { metadata, spec } of ofKind(set, "DestinationRule"))
      if (
        namespace === "istio-system" &&
        metadata.namespace === namespace &&
        spec.exportTo?.length > 1
      )
        spec.exportTo = spec.exportTo.map((name: string) => (name === "." ? namespace : name));
    return set;
  },
  "Destination without a port": (set) => {
    const routes = ofKind(set, "VirtualService").flatMap(({ spec }) => spec.http ?? []);
    for (const { destination } of routes.flatMap(({ route }) => route)) {
      const entries = ofKind(set, "ServiceEntry").filter(
        ({ spec }) => spec.hosts[0] === destination.host,
      );
      const numbers = new Set(
        entries.flatMap(({ spec }) => spec.ports).map(({ number }) => number),
      );
      if (numbers.size === 1) destination.port ??= { number: [...numbers][0] };
    }
    return set;
  },
};
