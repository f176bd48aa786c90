// Fail-closed forms of PeerAuthentication, the limits, MeshConfig and a Workload's process selector.
import { isMapping, type Mapping } from "#agent/api/schema/document.ts";
import { isPortText } from "#agent/api/schema/policy-values.ts";
import { denyAll, readAlternatives, readConditions, readSelector } from "./closed-authorization.ts";
import { DocumentReader, type FieldPath } from "./document-reader.ts";
import { REPORTING_FIELDS } from "./enforced-fields.ts";

/**
 * An unknown mode becomes STRICT. `isUnsure` means that the selector or ports are unreadable, and
 * precedence among PeerAuthentications depends on them. The result is then a DENY policy for
 * clients without an identity, which covers every possible target.
 */
export function closedPeerAuthentication(
  spec: unknown,
  reader: DocumentReader,
  path: FieldPath,
): { readonly spec: Mapping; readonly isUnsure: boolean } {
  const { selector, mtls, portLevelMtls } = reader.read(spec, path);
  const chosen = readSelector({ selector }, reader, path);
  const ports = portLevelMtls === undefined ? {} : readPorts(portLevelMtls, reader, path);
  const isUnsure = reader.count > 0;
  const rules = [{ from: [{ source: { notPrincipals: ["*"] } }] }];
  if (isUnsure) return { spec: { ...chosen, action: "DENY", rules }, isUnsure };
  const at = path.in("portLevelMtls");
  const modes = Object.entries(ports).map(([port, one]) => [
    port,
    readMode(one, reader, at.item(port)),
  ]);
  return {
    spec: {
      ...chosen,
      ...(mtls === undefined ? {} : { mtls: readMode(mtls, reader, path.in("mtls")) }),
      ...(portLevelMtls === undefined ? {} : { portLevelMtls: Object.fromEntries(modes) }),
    },
    isUnsure,
  };
}

function readPorts(ports: unknown, reader: DocumentReader, path: FieldPath): Mapping {
  const at = path.in("portLevelMtls");
  if (!isMapping(ports)) reader.note(at);
  else for (const port of Object.keys(ports)) if (!isPortText(port)) reader.note(at.item(port));
  return isMapping(ports) ? ports : {};
}

function readMode(mtls: unknown, reader: DocumentReader, path: FieldPath): Mapping {
  const before = reader.count;
  const read = reader.read(mtls, path);
  return reader.count === before ? read : { mode: "STRICT" };
}

/** The strictest possible limit. */
const CLOSED_LIMIT = { requests: 1, per: "24h", burst: 1 };

/**
 * Dropping unknown parts of `to` makes a limit count more requests, and dropping those of `by`
 * merges buckets. A limit with unknown rate fields allows one request a day, as does an unknown
 * `external`.
 */
export function closedRateLimit(spec: unknown, reader: DocumentReader, path: FieldPath): Mapping {
  const known = reader.read(spec, path);
  const at = path.in("limits");
  const { external } = known;
  const hasExternal =
    external !== undefined && isExternalKnown(external, reader, path.in("external"));
  const given = isMapping(spec) ? spec : {};
  const needsLimits = given["limits"] !== undefined || given["external"] === undefined;
  const listed = needsLimits ? reader.nonEmptyList(known["limits"], at) : [];
  const limits = (needsLimits && listed.length === 0 ? [{}] : listed).map((limit, i) =>
    readLimit(limit, reader, at.item(i)),
  );
  if (given["external"] !== undefined && !hasExternal)
    limits.push({ name: "unknown-external", ...CLOSED_LIMIT });
  return {
    ...readSelector(known, reader, path),
    ...(limits.length === 0 ? {} : { limits }),
    ...(hasExternal ? { external } : {}),
  };
}

/** Any change to a descriptor could select a looser limit, so `external` must be known entirely. */
function isExternalKnown(external: unknown, reader: DocumentReader, path: FieldPath): boolean {
  const before = reader.count;
  const readAll = (value: unknown, at: FieldPath, ...required: string[]): Mapping => {
    const [count, known] = [reader.count, reader.read(value, at)];
    const missing = required.find((name) => known[name] === undefined);
    if (missing !== undefined && reader.count === count) reader.note(at.in(missing));
    return known;
  };
  const { provider, descriptors } = readAll(external, path, "provider", "domain", "descriptors");
  const listAt = (value: unknown, at: FieldPath) =>
    value === undefined ? [] : reader.nonEmptyList(value, at);
  if (provider !== undefined) readAll(provider, path.in("provider"), "name");
  listAt(descriptors, path.in("descriptors")).forEach((descriptor, i) => {
    const at = path.in("descriptors").item(i);
    const { to, when, entries } = readAll(descriptor, at, "entries");
    readConditions(when, reader, at.in("when"));
    readAlternatives(to, "operation", reader, at.in("to"));
    for (const [k, entry] of listAt(entries, at.in("entries")).entries())
      readAll(entry, at.in("entries").item(k), "key");
  });
  return reader.count === before;
}

function areHeadersKnown(headers: unknown, reader: DocumentReader, path: FieldPath): boolean {
  const before = reader.count;
  for (const [i, header] of reader.nonEmptyList(headers, path).entries()) {
    const { name, value } = reader.read(header, path.item(i));
    if (reader.count === before && !(name && value)) reader.note(path.item(i));
  }
  return reader.count === before;
}

function readLimit(limit: unknown, reader: DocumentReader, path: FieldPath): Mapping {
  const before = reader.count;
  const { name, to, when, denialHeaders, by, outbound, ...numbers } = reader.read(limit, path);
  if (numbers["cost"] !== undefined) reader.read(numbers["cost"], path.in("cost"));
  const called = outbound === undefined ? {} : reader.read(outbound, path.in("outbound"));
  if (numbers["requests"] === undefined && reader.count === before)
    reader.note(path.in("requests"));
  const areNumbersKnown = reader.count === before;
  const operations = readAlternatives(to, "operation", reader, path.in("to"));
  const conditions = readConditions(when, reader, path.in("when"));
  const hasHeaders =
    denialHeaders !== undefined && areHeadersKnown(denialHeaders, reader, path.in("denialHeaders"));
  const apart = by === undefined ? {} : reader.read(by, path.in("by"));
  return {
    name: name ?? "unknown",
    ...(operations === undefined ? {} : { to: operations }),
    ...(conditions === undefined ? {} : { when: conditions }),
    ...(hasHeaders ? { denialHeaders } : {}),
    ...(Object.keys(apart).length === 0 ? {} : { by: apart }),
    ...(called["hosts"] === undefined ? {} : { outbound: called }),
    ...(areNumbersKnown ? numbers : CLOSED_LIMIT),
  };
}

/** An unknown part may lower the size for any request, so the closed form allows no body. */
export function closedBodyLimit(spec: unknown, reader: DocumentReader, path: FieldPath): Mapping {
  reader.readDeep(spec, path);
  const { action: _, rules: __, ...targets } = denyAll(spec, new DocumentReader(), path);
  return { ...targets, maxSize: 0 };
}

/**
 * An unsupported process selector is replaced by a user that no host has, so no process gets the
 * identity. The workload's ports stay protected. Other unknown fields are dropped. One of them
 * may declare ports, so servers refuse such a Workload (registry/changes/version-skew.ts).
 */
export function closedWorkload(
  spec: unknown,
  reader: DocumentReader,
  path: FieldPath,
  name: string,
): unknown {
  const { hosts = [], serviceAccount = "unknown", ...known } = reader.read(spec, path);
  const before = reader.count;
  const read = reader.read(known["process"], path.in("process"));
  if (reader.count === before && Object.keys(read).length !== 1) reader.note(path.in("process"));
  const process = reader.count === before ? read : { user: unusedUserFor(name) };
  return { ...known, hosts, serviceAccount, process };
}

/**
 * A nonexistent user name that is unique per workload, because two workloads with the same selector
 * would conflict. Two 32-bit FNV-1a hashes.
 */
function unusedUserFor(name: string): string {
  const hash = (seed: number): string => {
    let sum = seed;
    for (let i = 0; i < name.length; i++) sum = Math.imul(sum ^ name.charCodeAt(i), 16_777_619);
    return (sum >>> 0).toString(36);
  };
  return `ironmesh-none.${hash(2_166_136_261)}.${hash(84_696_351)}`;
}

/**
 * Returns true if the limit is fully supported. Otherwise it is dropped, because it only shares
 * capacity and restricts no access.
 */
export function closedConcurrencyLimit(
  spec: unknown,
  reader: DocumentReader,
  path: FieldPath,
): boolean {
  const before = reader.count;
  const known = reader.read(spec, path);
  readSelector(known, reader, path);
  if (known["queue"] !== undefined) reader.read(known["queue"], path.in("queue"));
  const at = path.in("weights");
  if (known["weights"] !== undefined)
    reader.nonEmptyList(known["weights"], at).forEach((weight, i) => {
      reader.read(weight, at.item(i));
    });
  return reader.count === before;
}

/**
 * MeshConfig fields that do not restrict access, so an agent without support for them can drop
 * them.
 */
const OPEN_MESH_FIELDS = ["outboundTrafficPolicy", "extensionProviders", ...REPORTING_FIELDS];
export const restrictsNoAccess = (spec: unknown): boolean =>
  isMapping(spec) && Object.keys(spec).every((name) => OPEN_MESH_FIELDS.includes(name));

/**
 * An unknown outbound mode becomes REGISTRY_ONLY. Returns undefined if an unknown field may
 * restrict access to any workload.
 */
export function closedMeshConfig(
  spec: unknown,
  reader: DocumentReader,
  path: FieldPath,
): Mapping | undefined {
  const known = reader.read(spec, path);
  const paths = known["pathNormalization"];
  if (paths !== undefined) reader.read(paths, path.in("pathNormalization"));
  const leftOut = REPORTING_FIELDS.filter((name) => isMapping(spec) && spec[name] !== known[name]);
  if (reader.count > leftOut.length && !restrictsNoAccess(spec)) return undefined;
  const { outboundTrafficPolicy: outbound, extensionProviders: providers } = known;
  const { defaultProviders: defaults } = known;
  return {
    ...known,
    ...(defaults === undefined
      ? {}
      : { defaultProviders: reader.read(defaults, path.in("defaultProviders")) }),
    ...(outbound === undefined
      ? {}
      : { outboundTrafficPolicy: readOutboundPolicy(outbound, reader, path) }),
    ...(providers === undefined
      ? {}
      : { extensionProviders: readProviders(providers, reader, path) }),
  };
}

function readOutboundPolicy(outbound: unknown, reader: DocumentReader, path: FieldPath): unknown {
  const before = reader.count;
  reader.read(outbound, path.in("outboundTrafficPolicy"));
  return reader.count === before ? outbound : { mode: "REGISTRY_ONLY" };
}

/** Drops unsupported providers. Policies that use a dropped provider deny every matching call. */
function readProviders(providers: unknown, reader: DocumentReader, path: FieldPath): unknown {
  const at = path.in("extensionProviders");
  return reader.list(providers, at).filter((provider, i) => {
    const before = reader.count;
    reader.read(provider, at.item(i));
    return reader.count === before;
  });
}
