// Fail-closed forms of ServiceEntry and Sidecar. Dropping either would open traffic: a service that
// is not declared bypasses its rules, and a port that is not declared is not guarded.
import { isMapping, type Mapping } from "../../api/schema/document.ts";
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
 * An unknown outbound part denies all outbound traffic. An unknown inbound part makes the `ingress`
 * ports refuse all clients. Any other unknown part does both.
 */
export function closedSidecar(spec: object, reader: DocumentReader, path: FieldPath): Mapping {
  const known = reader.readDeep(spec, path);
  const unknown = Object.entries(spec).flatMap(([name, value]) =>
    known[name] === value ? [] : name,
  );
  const isOnlyIn = (names: readonly string[]): boolean =>
    unknown.every((name) => names.includes(name));
  const ingress = mappingsIn(known["ingress"]).flatMap(({ port }) =>
    isMapping(port) && port["number"] !== undefined
      ? { port: { number: port["number"] }, defaultEndpoint: NO_APP }
      : [],
  );
  return {
    ...known,
    ...(isOnlyIn(INBOUND_FIELDS) ? {} : NO_EGRESS),
    ...(isOnlyIn(OUTBOUND_FIELDS) || known["ingress"] === undefined ? {} : { ingress }),
  };
}

const mappingsIn = (list: unknown): Mapping[] =>
  Array.isArray(list) ? list.filter(isMapping) : [];
