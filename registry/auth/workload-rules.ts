// Limits the changes that a namespace writer may make to a Workload outside any Delegation. It
// redirects processes and ports on hosts, and its service names resolve everywhere. So only an admin
// creates or deletes one, and a writer may change only the fields listed here, and `hosts`
// (placement-rules.ts).

import type { WorkloadSpec } from "#agent/api/ironmesh/workload.ts";
import { NETWORK } from "#agent/api/networks.ts";
import { APPLY_SET } from "#agent/api/operator/apply-set.ts";
import { canonicalJson, readWorkload } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { isUdpPort } from "#agent/api/schema/port-protocol.ts";
import { LOCATIONS_ANNOTATION, TASK_LABEL } from "#agent/contracts/hosts/task-mark.ts";
import type { Edit } from "#registry/model/edits.ts";
import type { Placements } from "./placement-rules.ts";
import type { Violation } from "./route-rules.ts";

/** An allowlist, so that a field added in a later version requires an admin by default. */
const WRITABLE = ["services", "probe", "weight", "numTrustedProxies"];
const REACH = "decides how other hosts reach the workload's hosts";
const PROCESSES = "marks a task, which can name further processes";
/** Metadata that only an admin changes. */
const RESERVED = [
  ["labels", NETWORK, REACH],
  ["labels", "networking.istio.io/tunnel", REACH],
  ["labels", TASK_LABEL, PROCESSES],
  ["annotations", LOCATIONS_ANNOTATION, PROCESSES],
  ["annotations", APPLY_SET, "decides which prune deletes the Workload"],
] as const;
/** Each endpoint carries its Workload's labels and ports to every agent, and agents compile the routes once for each port. */
const LABEL_CHARS_MAX = 1_024;
const PORTS_MAX = 32;

export function* workloadViolations(
  before: ResourceDocument,
  after: ResourceDocument,
  placements: Placements | undefined,
): Iterable<Violation> {
  const [old, now] = [readWorkload(before), readWorkload(after)];
  if (old.process.agent === true) {
    yield [
      "spec.process.agent",
      "makes a gateway, whose labels select which Gateways and keys it receives",
    ];
    return;
  }
  yield* fieldViolations(before, after, placements);
  yield* metadataViolations(before, after);
  if (!isSame(namesOf(old), namesOf(now)))
    yield ["spec.services", "add or remove a service name, which resolves on every host"];
  else if (!isSame(headlessOf(old), headlessOf(now)))
    yield ["spec.services", "change `headless`, which adds or removes a name for each host"];
  if (!isSame(exportedOf(old), exportedOf(now)))
    yield [
      "spec.services",
      "change `export`, which affects the certificate that the hosts present to pods",
    ];
  if (!isSame(appPortsOf(old), appPortsOf(now)))
    yield ["spec.services", "add or remove a port of the host (targetPort)"];
  if (!isSame(old.probe, now.probe)) yield* probeViolations(now, now.probe, "spec.probe");
  for (const [i, { name, probe }] of (now.services ?? []).entries())
    if (!isSame(old.services?.find((service) => service.name === name)?.probe, probe))
      yield* probeViolations(now, probe, `spec.services[${i}].probe`);
}

/** These also bound a delegated Workload. */
export function* sizeViolations({ before, after }: Edit): Iterable<Violation> {
  if (after === undefined) return;
  if (portCountOf(after) > Math.max(PORTS_MAX, before ? portCountOf(before) : 0))
    yield ["spec.services", `have more than ${PORTS_MAX} ports`];
  if (labelCharsOf(after) > Math.max(LABEL_CHARS_MAX, before ? labelCharsOf(before) : 0))
    yield ["metadata.labels", `have more than ${LABEL_CHARS_MAX} characters`];
}

function* fieldViolations(
  before: ResourceDocument,
  after: ResourceDocument,
  placements: Placements | undefined,
): Iterable<Violation> {
  const [old, now] = [readWorkload(before), readWorkload(after)];
  const [oldFields, fields] = [new Map(Object.entries(old)), new Map(Object.entries(now))];
  const writable = placements === undefined ? WRITABLE : [...WRITABLE, "hosts"];
  yield* placements?.violations(before, after) ?? [];
  for (const name of new Set([...oldFields.keys(), ...fields.keys()]))
    if (!writable.includes(name) && !isSame(oldFields.get(name), fields.get(name)))
      yield [`spec.${name}`, "decides where and with which identity the workload runs"];
}

const metadataViolations = (before: ResourceDocument, after: ResourceDocument): Violation[] =>
  RESERVED.filter(
    ([part, name]) => before.metadata[part]?.[name] !== after.metadata[part]?.[name],
  ).map(([part, name, reason]) => [`metadata.${part}["${name}"]`, reason]);

export const portCountOf = (workload: ResourceDocument): number =>
  (readWorkload(workload).services ?? []).flatMap(({ ports }) => ports).length;

const labelCharsOf = ({ metadata }: ResourceDocument): number =>
  JSON.stringify(metadata.labels ?? {}).length;

function* probeViolations(
  spec: WorkloadSpec,
  probe: WorkloadSpec["probe"],
  path: string,
): Iterable<Violation> {
  if (probe === undefined) return;
  const { httpGet, tcpSocket, grpc } = probe;
  const target = httpGet ?? tcpSocket ?? grpc;
  if (target === undefined) yield [`${path}.exec`, "runs a program on the hosts"];
  else if ("host" in target || !appPortsOf(spec).includes(`${target.port}`))
    yield [path, "must probe a port of the workload's own services, and name no host"];
}

const isSame = (a: unknown, b: unknown): boolean => canonicalJson(a) === canonicalJson(b);

const namesOf = ({ services = [] }: WorkloadSpec): string[] =>
  services.map(({ name }) => name).sort();

const headlessOf = ({ services = [] }: WorkloadSpec): string[] =>
  services.flatMap(({ name, headless }) => (headless === true ? name : [])).sort();

const exportedOf = ({ services = [] }: WorkloadSpec): string[] =>
  services.flatMap((service) => (service.export === true ? service.name : [])).sort();

function appPortsOf({ services = [] }: WorkloadSpec): string[] {
  const ports = services
    .flatMap((service) => service.ports)
    .map((one) => `${one.targetPort ?? one.port}${isUdpPort(one) ? "/udp" : ""}`);
  return [...new Set(ports)].sort();
}
