// Closed forms of what routes. Routes are no guards (the called host's policies are), but an unknown part must not send a request where
// no rule sent it before, nor in plaintext.

import type { ServiceEntrySpec } from "../../api/networking/service-entry.ts";
import { isMapping, type Mapping } from "../../api/schema/document.ts";
import { isHostHeader, isOneAddress } from "../../api/schema/policy-values.ts";
import { isTlsPort } from "../../api/schema/port-protocol.ts";
import type { DocumentReader, FieldPath } from "./document-reader.ts";
import {
  GATEWAYS_CAPABILITY,
  ORIGINAL_DST_CAPABILITY,
  ROUTE_PARTS_CAPABILITY,
} from "./enforced-fields.ts";

/** What nothing matches: no request has an empty method, no namespace is called so, and no server name is in an empty list. */
const NEVER_MATCH = {
  // Not the namespace: callers to whom no route can apply reach the service directly.
  http: { method: { exact: "" } },
  tcp: { sourceNamespace: "-" },
  tls: { sniHosts: [] },
};
type Protocol = keyof typeof NEVER_MATCH;

/** Agents that know no gateways take every rule for one of the mesh. True: this one is not. */
function isGatewayOnly({ gateways }: Mapping, reader: DocumentReader, path: FieldPath): boolean {
  const at = path.in("gateways");
  if (!Array.isArray(gateways) || at.field?.fields.has(GATEWAYS_CAPABILITY) === true) return false;
  const isForMesh = gateways.length === 0 || gateways.includes("mesh");
  if (!isForMesh) reader.note(at);
  return !isForMesh;
}

/** Callers whom it is not for, or routes that have a place in other rules alone. */
function isForOthers(
  spec: unknown,
  known: Mapping,
  reader: DocumentReader,
  path: FieldPath,
): boolean {
  if (has(spec, "exportTo") && known["exportTo"] === undefined) return true;
  if (has(spec, "hosts") || path.in("http").field?.fields.has("delegate") === true) return false;
  reader.note(path.in("hosts"));
  return true;
}

/** Undefined: it holds nowhere that the agent knows. A match with an unknown clause matches nobody where its route forwards, and more where its route answers by itself. */
export function closedVirtualService(
  spec: unknown,
  reader: DocumentReader,
  path: FieldPath,
): unknown {
  const known = reader.read(spec, path);
  if (isGatewayOnly(known, reader, path) || isForOthers(spec, known, reader, path))
    return undefined;
  const lists = (["http", "tcp", "tls"] as const).flatMap((protocol) => {
    if (known[protocol] === undefined) return [];
    const at = path.in(protocol);
    const routes = Array.isArray(known[protocol]) ? known[protocol] : [undefined];
    return [[protocol, routes.map((one, i) => readRoute(one, protocol, reader, at.item(i)))]];
  });
  return { ...known, ...Object.fromEntries(lists) };
}

function readRoute(
  route: unknown,
  protocol: Protocol,
  reader: DocumentReader,
  path: FieldPath,
): Mapping {
  const read = reader.read(route, path);
  const known: Mapping =
    protocol === "http" ? withoutNewParts(read, reader, path) : { route: [], ...read };
  const { match } = known;
  const isForAll = match === undefined || (Array.isArray(match) && match.length === 0);
  if (isForAll && protocol !== "tls" && isMapping(route)) return known;
  const respondsLocally = (known["redirect"] ?? known["directResponse"]) !== undefined;
  const at = path.in("match");
  const matches = reader.list(match, at).map((written, i) => {
    const one = withoutStatistics(written, at);
    const before = reader.count;
    const read = withoutSource(one, reader.read(one, at.item(i)));
    if (one !== written && reader.count === before) {
      reader.note(at.item(i).in("statPrefix"));
      return read;
    }
    return respondsLocally || reader.count === before
      ? read
      : { ...read, ...NEVER_MATCH[protocol] };
  });
  const isUnread = !Array.isArray(match) && !respondsLocally;
  return { ...known, match: isUnread ? [NEVER_MATCH[protocol]] : matches };
}

/** It asks nothing of a request. */
function withoutStatistics(match: unknown, { field }: FieldPath): unknown {
  if (!has(match, "statPrefix") || field?.fields.has("statPrefix") === true) return match;
  return { ...(match as Mapping), statPrefix: undefined };
}

/** Beside `gateways` the source is not asked for, so without them it must not be either: a route that can apply to nobody else would let
 *  the others reach the service directly. */
const withoutSource = (match: unknown, known: Mapping): Mapping =>
  isMapping(match) && match["gateways"] !== undefined && known["gateways"] === undefined
    ? { ...known, sourceLabels: undefined, sourceNamespace: undefined }
    : known;

/** True: it is left out, since 0.1.0 would refuse the whole version for a block of addresses, and answer 503 for a service that is wherever its
 *  clients go. What it is for then counts as unknown. */
export function closedServiceEntry(spec: object, reader: DocumentReader, path: FieldPath): boolean {
  if (path.field?.fields.has(ORIGINAL_DST_CAPABILITY) === true) return false;
  const { hosts, addresses = [], ports, resolution = "NONE" } = spec as Partial<ServiceEntrySpec>;
  const isFree = resolution === "NONE" || hosts?.some((host) => host.startsWith("*")) === true;
  if (!addresses.every(isOneAddress)) reader.note(path.in("addresses"));
  else if (isFree && !ports?.every(isTlsPort)) reader.note(path.in("ports"));
  else return false;
  return true;
}

const has = (value: unknown, ...names: string[]): boolean =>
  isMapping(value) && names.some((name) => value[name] !== undefined);

/** Edits of the host, and values with operators. */
const hasNewEdits = (headers: unknown): boolean =>
  ["request", "response"].some((side) => {
    const edits = isMapping(headers) && isMapping(headers[side]) ? headers[side] : {};
    return [edits["set"], edits["add"]].some(
      (edit) =>
        isMapping(edit) &&
        Object.entries(edit).some(
          ([name, value]) => isHostHeader(name) || `${value}`.includes("%"),
        ),
    );
  });

/** Fields of a route that 0.1.0 knows, and whether they have a part that came later: it would overlook that part. */
const NEW_PARTS: Readonly<Record<string, (value: unknown) => boolean>> = {
  redirect: (value) => has(value, "prefixRewrite"),
  directResponse: (value) => isMapping(value) && has(value["body"], "bytes"),
  retries: (value) =>
    has(value, "retryIgnorePreviousHosts", "retryRemoteLocalities") ||
    (isMapping(value) && /ratelimited|before-request/.test(String(value["retryOn"]))),
  headers: hasNewEdits,
  route: (value) =>
    Array.isArray(value) && value.some((to) => isMapping(to) && hasNewEdits(to["headers"])),
  fault: (value) =>
    isMapping(value) && (has(value["delay"], "percent") || has(value["abort"], "grpcStatus")),
};

/** Such a field is left out: a route that would answer by itself then leads nowhere. */
function withoutNewParts(route: Mapping, reader: DocumentReader, path: FieldPath): Mapping {
  if (path.field?.fields.has(ROUTE_PARTS_CAPABILITY) === true) return route;
  const names = Object.keys(route).filter((name) => NEW_PARTS[name]?.(route[name]) === true);
  if (names.length === 0) return route;
  for (const name of names) reader.note(path.in(name));
  return Object.fromEntries(Object.entries(route).filter(([name]) => !names.includes(name)));
}

const SECTIONS = ["loadBalancer", "connectionPool", "outlierDetection", "retryBudget"];

/** With an unknown part beside or in its `tls`, nothing that the rule is for is dialled in plaintext any more. Undefined: it is for no
 *  host that can be read. */
export function closedDestinationRule(
  spec: unknown,
  reader: DocumentReader,
  path: FieldPath,
): unknown {
  const known = reader.read(spec, path);
  readPolicy(known["trafficPolicy"], reader, path.in("trafficPolicy"));
  const at = path.in("subsets");
  const subsets = known["subsets"] === undefined ? [] : reader.list(known["subsets"], at);
  const read = subsets.map((subset, i) => {
    const of = reader.read(subset, at.item(i));
    readPolicy(of["trafficPolicy"], reader, at.item(i).in("trafficPolicy"));
    return of;
  });
  if (reader.count === 0) return spec;
  if (known["host"] === undefined) return undefined;
  return {
    host: known["host"],
    trafficPolicy: mutual(known["trafficPolicy"]),
    subsets: read.map((subset) => ({ ...subset, trafficPolicy: mutual(subset["trafficPolicy"]) })),
  };
}

function readPolicy(policy: unknown, reader: DocumentReader, path: FieldPath): void {
  if (policy === undefined) return;
  const { tls, portLevelSettings } = reader.read(policy, path);
  if (tls !== undefined) reader.read(tls, path.in("tls"));
  if (portLevelSettings === undefined) return;
  const at = path.in("portLevelSettings");
  reader.list(portLevelSettings, at).forEach((one, i) => {
    const { port, tls: own } = reader.read(one, at.item(i));
    reader.read(port, at.item(i).in("port"));
    if (own !== undefined) reader.read(own, at.item(i).in("tls"));
  });
}

/** Ports lose settings of their own, which would stand in its place. */
const mutual = (policy: unknown): Mapping => ({
  ...Object.fromEntries(
    Object.entries(isMapping(policy) ? policy : {}).filter(([name]) => SECTIONS.includes(name)),
  ),
  tls: { mode: "ISTIO_MUTUAL" },
});
