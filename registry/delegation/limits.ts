// Decides whether a Workload lies within a Delegation of its namespace, which makes it *delegated*.
// The result depends on no host's labels, so no later change of a host can move a Workload out of
// its Delegation, or make two Delegations overlap. Pure.

import { coversUser, portRangeOf, usersOverlap } from "#agent/api/ironmesh/delegated-values.ts";
import type { WorkloadSpec } from "#agent/api/ironmesh/workload.ts";
import { APPLY_SET } from "#agent/api/operator/apply-set.ts";
import { readWorkload, type SpecOfKind, specOf, titleOf } from "#agent/api/resource.ts";
import { ROOT_NAMESPACE } from "#agent/api/schema/constants.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { EXPECTED_STATUSES } from "#agent/api/schema/expected-statuses.ts";
import { isUdpPort } from "#agent/api/schema/port-protocol.ts";
import { SYSTEM_NAMESPACE } from "#agent/api/schema/spiffe.ts";
import { formatList } from "#agent/base/format/list-format.ts";
import { isInRanges, type PortRange } from "#agent/base/net/port-ranges.ts";
import type { Problem } from "#agent/base/result.ts";
import { labelsMatch } from "#agent/policy/match/labels.ts";
import { ofKind } from "#registry/model/document-index.ts";
import { indexer } from "#registry/model/incremental.ts";
import { selectedPortsOf } from "./claims.ts";

type Documents = readonly ResourceDocument[];
type Delegation = SpecOfKind["Delegation"];
type Service = NonNullable<WorkloadSpec["services"]>[number];
export type Limit = readonly [path: string, reason: string];

const LISTED_MAX = 8;
const ASK = "leave it out, or ask an admin to apply this Workload";

/** True if a team may set the field. Otherwise the reason. A new field does not compile without a row. */
type Fields<T> = Readonly<Record<keyof T, true | string>>;
const SPEC_FIELDS: Fields<WorkloadSpec> = {
  hosts: true,
  hostSelector: true,
  serviceAccount: true,
  process: true,
  address: true,
  services: true,
  probe: true,
  numTrustedProxies: true,
  weight: true,
  workloadApi: "hands out credentials that work outside the mesh",
  dynamicPorts: "delays other programs' connections, and the whole mesh shares its limit",
  ports: "serves a ServiceEntry, which belongs to an admin",
  proxyProtocol: "is for gateways",
  publicAddress: "is for gateways",
};
const SERVICE_FIELDS: Fields<Service> = {
  name: true,
  ports: true,
  headless: true,
  probe: true,
  closeConnectionsWhenUnready: true,
  export: "affects the certificate that the hosts present to pods",
};
const PORT_FIELDS: Fields<Service["ports"][number]> = {
  port: true,
  name: true,
  targetPort: true,
  protocol: true,
  whileAgentIsDown: true,
};
const PROBE_FIELDS: Fields<NonNullable<WorkloadSpec["probe"]>> = {
  httpGet: true,
  tcpSocket: true,
  grpc: true,
  initialDelaySeconds: true,
  timeoutSeconds: true,
  periodSeconds: true,
  successThreshold: true,
  failureThreshold: true,
  exec: "runs a program on the hosts",
};
const PROBE_TARGET_FIELDS = {
  port: true,
  path: true,
  scheme: true,
  httpHeaders: true,
  expectedStatuses: true,
  service: true,
  host: "makes agents connect to another address",
} as const;
/** The mesh's own labels and annotations can name networks, tasks and further processes. */
const RESERVED_KEY = /(?:^|\.)(?:ironmesh\.dev|istio\.io)\//i;
const OPEN_KEY = new RegExp(
  `^(?:${APPLY_SET}|${EXPECTED_STATUSES}|ironmesh\\.dev/backup|service\\.istio\\.io/canonical-\\w+|topology\\.istio\\.io/subzone)$`,
);

export const readDelegation = (document: ResourceDocument) => specOf(document, "Delegation");

const byNamespace = indexer(({ kind, metadata }: ResourceDocument) =>
  kind === "Delegation" ? [metadata.namespace] : [],
);
export const delegationsOf = (documents: Documents, namespace: string): Documents =>
  byNamespace(documents)(namespace);

export const isDelegated = (workload: ResourceDocument, documents: Documents): boolean =>
  exceededLimits(workload, documents)?.length === 0;

/** What keeps the Workload out of the closest Delegation. Undefined: its namespace has none. */
export function exceededLimits(
  workload: ResourceDocument,
  documents: Documents,
): Limit[] | undefined {
  const [closest] = delegationsOf(documents, workload.metadata.namespace)
    .map((delegation) => [
      ...otherProcesses(delegation, workload),
      ...otherPorts(delegation, workload, documents),
    ])
    .sort((a, b) => a.length - b.length);
  return closest && [...adminFields(workload), ...closest];
}

function lacking(delegation: ResourceDocument, field: "hosts" | "users" | "ports", what: string) {
  const has = formatList((readDelegation(delegation)[field] ?? []).map(String), LISTED_MAX);
  return `${what} is not among the \`${field}\` of ${titleOf(delegation)} (${has || "none"}): ask an admin to add it`;
}

function* otherProcesses(
  delegation: ResourceDocument,
  workload: ResourceDocument,
): Iterable<Limit> {
  const [given, spec] = [readDelegation(delegation), readWorkload(workload)];
  const labels = given.hostSelector?.matchLabels;
  const selector = labels && `\`hostSelector: { matchLabels: ${JSON.stringify(labels)} }\``;
  const orSelect = selector === undefined ? "" : `, or write ${selector}`;
  const listed = new Set(given.hosts);
  for (const [i, host] of spec.hosts.entries())
    if (!listed.has(host))
      yield [`spec.hosts[${i}]`, lacking(delegation, "hosts", `host ${host}`) + orSelect];
  if (spec.hostSelector && !(labels && labelsMatch(labels, spec.hostSelector.matchLabels)))
    yield [
      "spec.hostSelector",
      `may select hosts outside ${titleOf(delegation)}: write ${selector ?? "`hosts`"}, or ask an admin to delegate these labels`,
    ];
  const { user } = spec.process;
  if (user === undefined)
    yield ["spec.process", "may select processes of any user: write `user`, or ask an admin"];
  else if (!given.users.some((pattern) => coversUser(pattern, user)))
    yield ["spec.process.user", lacking(delegation, "users", `user ${user}`)];
}

function otherPorts(
  delegation: ResourceDocument,
  workload: ResourceDocument,
  documents: Documents,
): Limit[] {
  const ranges = rangesOf(readDelegation(delegation));
  const limit = (port: number, path: string, of = ""): Limit[] =>
    isInRanges(ranges, port) ? [] : [[path, lacking(delegation, "ports", `port ${port}${of}`)]];
  return [
    ...(readWorkload(workload).services ?? []).flatMap(({ ports }, i) =>
      ports.flatMap(({ port, targetPort = port }, at) =>
        limit(targetPort, `spec.services[${i}].ports[${at}]`),
      ),
    ),
    ...selectedPortsOf(workload, documents).flatMap(([port, source]) =>
      limit(port, "metadata.labels", ` of ${titleOf(source)}`),
    ),
  ];
}

function* adminFields(workload: ResourceDocument): Iterable<Limit> {
  const spec = readWorkload(workload);
  const { services = [] } = spec;
  yield* unlisted(spec, SPEC_FIELDS, "spec");
  yield* probeFields(spec, spec.probe, "spec.probe");
  for (const [i, service] of services.entries()) {
    const path = `spec.services[${i}]`;
    yield* unlisted(service, SERVICE_FIELDS, path);
    yield* probeFields(spec, service.probe, `${path}.probe`);
    for (const [at, port] of service.ports.entries())
      yield* unlisted(port, PORT_FIELDS, `${path}.ports[${at}]`);
  }
  for (const part of ["labels", "annotations"] as const)
    for (const key of Object.keys(workload.metadata[part] ?? {}))
      if (RESERVED_KEY.test(key) && !OPEN_KEY.test(key))
        yield [`metadata.${part}["${key}"]`, `configures the mesh: ${ASK}`];
}

function* probeFields(
  { services = [] }: WorkloadSpec,
  probe: WorkloadSpec["probe"],
  path: string,
): Iterable<Limit> {
  yield* unlisted(probe ?? {}, PROBE_FIELDS, path);
  const own = services.flatMap(({ ports }) => ports.filter((one) => !isUdpPort(one)));
  for (const name of ["httpGet", "tcpSocket", "grpc"] as const) {
    const target = probe?.[name];
    if (target === undefined) continue;
    yield* unlisted(target, PROBE_TARGET_FIELDS, `${path}.${name}`);
    if (!own.some(({ port, targetPort = port }) => targetPort === target.port))
      yield [`${path}.${name}.port`, "is no TCP port of this Workload: declare it in `services`"];
  }
}

function unlisted(value: object, fields: Fields<Record<string, unknown>>, path: string): Limit[] {
  return Object.keys(value).flatMap((name): Limit[] => {
    const rule = Object.hasOwn(fields, name) ? fields[name] : "is not part of any Delegation";
    return rule === true ? [] : [[`${path}.${name}`, `${rule}: ${ASK}`]];
  });
}

export const rangesOf = ({ ports = [] }: Delegation): PortRange[] =>
  ports.map(portRangeOf).filter((range) => range !== undefined);

/** The errors of the Delegations among `put`. `documents` holds all resources after the change. */
export function delegationProblems(put: Documents, documents: Documents): Problem[] {
  return put
    .filter(({ kind }) => kind === "Delegation")
    .flatMap((one) =>
      [...overlaps(one, documents)].map(
        ([path, reason]): Problem => ({ document: titleOf(one), path, reason, severity: "error" }),
      ),
    );
}

function* overlaps(delegation: ResourceDocument, documents: Documents): Iterable<Limit> {
  const { namespace } = delegation.metadata;
  if (namespace === ROOT_NAMESPACE || namespace === SYSTEM_NAMESPACE)
    yield ["metadata.namespace", "belongs to the mesh: write the team's namespace"];
  const own = readDelegation(delegation);
  for (const other of ofKind(documents, "Delegation")) {
    const theirs = readDelegation(other);
    if (other.metadata.namespace === namespace || !mayShareHost(own, theirs)) continue;
    const shared = `also belongs to ${titleOf(other)}, and the two may share a host: remove it from one of them, or give both only a \`hostSelector\`, with different values of one label`;
    const user = own.users.find((one) => theirs.users.some((its) => usersOverlap(one, its)));
    if (user !== undefined) yield ["spec.users", `user ${user} ${shared}`];
    const [a, b] = [rangesOf(own), rangesOf(theirs)];
    const port = [...a, ...b].find(([first]) => isInRanges(a, first) && isInRanges(b, first));
    if (port !== undefined) yield ["spec.ports", `port ${port[0]} ${shared}`];
  }
}

/** A listed host may get any labels later. */
function mayShareHost(a: Delegation, b: Delegation): boolean {
  if ((a.hosts && b.hostSelector) || (b.hosts && a.hostSelector)) return true;
  if (a.hosts) return !new Set(a.hosts).isDisjointFrom(new Set(b.hosts));
  const theirs = new Map(Object.entries(b.hostSelector?.matchLabels ?? {}));
  return Object.entries(a.hostSelector?.matchLabels ?? {}).every(
    ([name, value]) => (theirs.get(name) ?? value) === value,
  );
}
