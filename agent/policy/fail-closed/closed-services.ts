// Fail-closed forms of ServiceEntry and Sidecar. Dropping either would open traffic: a service that
// is not declared bypasses its rules, and a port that is not declared is not guarded.
import { isMapping, type Mapping, type ResourceDocument } from "#agent/api/schema/document.ts";
import type { DocumentReader, FieldPath } from "./document-reader.ts";

/**
 * The form keeps the hosts, addresses and ports, and lists no endpoints. It keeps the selector, so
 * that the selected workloads' ports stay guarded. The compiler derives no endpoints from it
 * (`Rule.isFailClosed`). Returns undefined if the hosts are unreadable.
 */
export function closedServiceEntry(
  spec: object,
  reader: DocumentReader,
  path: FieldPath,
): Mapping | undefined {
  const { endpoints: _, ...known } = reader.readDeep(spec, path);
  if (known["hosts"] === undefined) return undefined;
  const { resolution = "NONE" } = spec as Mapping;
  const ports = mappingsIn(known["ports"]).filter((port) => port["number"] !== undefined);
  return {
    ...known,
    ports: ports.map((port) => ({ name: `port-${port["number"]}`, ...port })),
    resolution: resolution === "NONE" ? "NONE" : "STATIC",
  };
}

const INBOUND_FIELDS = ["ingress", "inboundConnectionPool"];
const OUTBOUND_FIELDS = ["egress", "outboundTrafficPolicy"];
const NO_EGRESS = {
  egress: [{ hosts: ["~/*"] }],
  outboundTrafficPolicy: { mode: "REGISTRY_ONLY" },
};
/** Not a socket, so every connection to it fails. */
const NO_APP = "unix:///dev/null";

/**
 * Annotation on the form of a Sidecar that may select more workloads than the original. It must not
 * replace their own Sidecar (sidecar-scope.ts).
 */
export const SELECTS_MORE = "ironmesh.dev/selects-more";

/** The `ingress` entry of a port that stays guarded and refuses all clients. */
export const closedIngress = (number: number) => ({ port: { number }, defaultEndpoint: NO_APP });

/**
 * An unknown outbound part denies all outbound traffic. An unknown inbound part makes the `ingress`
 * ports refuse all clients. Any other unknown part does both, and may have narrowed the selector.
 */
export function closedSidecar(
  document: ResourceDocument & { readonly spec: object },
  reader: DocumentReader,
  path: FieldPath,
): ResourceDocument {
  const { spec, metadata } = document;
  const known = reader.readDeep(spec, path);
  const unknown = Object.entries(spec).flatMap(([name, value]) =>
    known[name] === value ? [] : name,
  );
  const isOnlyIn = (names: readonly string[]): boolean =>
    unknown.every((name) => names.includes(name));
  const ingress = mappingsIn(known["ingress"]).flatMap(({ port }) =>
    isMapping(port) && typeof port["number"] === "number" ? closedIngress(port["number"]) : [],
  );
  const closed = {
    ...known,
    ...(isOnlyIn(INBOUND_FIELDS) ? {} : NO_EGRESS),
    ...(isOnlyIn(OUTBOUND_FIELDS) || known["ingress"] === undefined ? {} : { ingress }),
  };
  if (isOnlyIn([...INBOUND_FIELDS, ...OUTBOUND_FIELDS])) return { ...document, spec: closed };
  const annotations = { ...metadata.annotations, [SELECTS_MORE]: "true" };
  return { ...document, metadata: { ...metadata, annotations }, spec: closed };
}

const mappingsIn = (list: unknown): Mapping[] =>
  Array.isArray(list) ? list.filter(isMapping) : [];
