// Predicts the calls of pods that a change of an export breaks (docs/design/sources.md). Pods learn
// of a change after the hosts, and their proxies do not resend a refused call as agents do.

import type { ConnectionAttributes, RequestAttributes } from "#agent/api/messages/call-record.ts";
import { clustersIn } from "#agent/api/security/trusted-namespaces.ts";
import { parseIpv4 } from "#agent/base/net/ip-text.ts";
import { chooseDefaultIdentity, hasExportedPort } from "#agent/policy/local-workload.ts";
import { ofKind } from "#registry/model/document-index.ts";
import {
  type ExportedService,
  exportedProtocol,
  findExportedServices,
  targetPortOf,
} from "#registry/model/exported-services.ts";
import type { MeshIndex } from "#registry/model/mesh-index.ts";
import type { HostReplay } from "./host-replay.ts";
import { certain, dependsOn, type Outcome } from "./outcome.ts";

const USE_NAME = "pods must call an exported service by name";
const MEANWHILE = "until the cluster has the change";

interface Export extends ExportedService {
  readonly cluster: string;
  readonly addressRange: string | undefined;
}

export class ChangedExports {
  readonly #facts: MeshIndex;
  /** By the service's host, with one element for each cluster. */
  readonly #before: ReadonlyMap<string, readonly Export[]>;
  readonly #after: ReadonlyMap<string, readonly Export[]>;

  constructor(before: MeshIndex, after: MeshIndex) {
    this.#facts = before;
    this.#before = exportsIn(before);
    this.#after = exportsIn(after);
  }

  /** Returns the outcome of each request of a connection that `host` recorded. Undefined: unaffected. */
  of(
    host: string,
    connection: ConnectionAttributes,
    { before, after }: Readonly<Record<"before" | "after", HostReplay>>,
  ): ((request: RequestAttributes) => Outcome | undefined) | undefined {
    const { side, caller = "", isServiceNamed, protocol } = connection;
    // Only an agent names the service, or sends UDP with an identity.
    if (side !== "inbound" || isServiceNamed || protocol === "udp") return undefined;
    if (!this.#facts.pods.isTrusted(caller)) return undefined;
    const ports = this.#portsLeadingTo(host, connection);
    const identity = before.calledPort(connection)?.workload.identity;
    const changesCertificate =
      chooseDefaultIdentity(before.snapshot) === identity &&
      chooseDefaultIdentity(after.snapshot) !== identity;
    // Only a hand-written ServiceEntry makes ztunnel tunnel a connection to the host's address.
    const endsTunnels =
      !before.snapshot.workloads.some(hasExportedPort) &&
      after.snapshot.workloads.some(hasExportedPort);
    return ({ authority = "" }) => {
      const [name = ""] = authority.split(":");
      const named = ports.filter(({ service }) => service === name);
      const { failure } = (named.length > 0 ? named : ports).find((port) => port.failure) ?? {};
      if (failure !== undefined) return certain("unroutable", failure);
      if (changesCertificate && ports.length === 0)
        return certain("unroutable", `the host presents another identity: ${USE_NAME}`);
      if (!endsTunnels) return undefined;
      if (name === "")
        return dependsOn("whether the pod calls the service's name or the host's address");
      return parseIpv4(name) === undefined
        ? undefined
        : certain("unroutable", `calls to the host's address lose their mTLS: ${USE_NAME}`);
    };
  }

  /** The exported ports that the pod may have called, each with the reason why it would fail. */
  #portsLeadingTo(host: string, { workload, port: appPort }: ConnectionAttributes) {
    const called = this.#facts.workloadNamed(workload);
    const exports = called?.services.flatMap((service) => this.#before.get(service) ?? []) ?? [];
    return exports.flatMap((old) => {
      const endpoint = old.endpoints.find((at) => at.host === host && at.workload === called?.name);
      if (endpoint === undefined) return [];
      const now = this.#after.get(old.host)?.find(({ cluster }) => cluster === old.cluster);
      return old.ports
        .filter(({ port }) => targetPortOf(endpoint, port) === appPort)
        .map((port) => ({ service: old.host, failure: findFailure(old, now, port, endpoint) }));
    });
  }
}

function exportsIn(facts: MeshIndex): Map<string, Export[]> {
  const exports = clustersIn(ofKind(facts.resources, "KubernetesCluster")).flatMap(
    ({ name, spec: { export: settings } }) =>
      settings === undefined
        ? []
        : findExportedServices(facts)
            .filter(
              ({ namespace, isHeadless }) => settings.namespaces.includes(namespace) && !isHeadless,
            )
            .map((service) => ({ ...service, cluster: name, addressRange: settings.addressRange })),
  );
  return Map.groupBy(exports, ({ host }) => host);
}

function findFailure(
  old: Export,
  now: Export | undefined,
  oldPort: Export["ports"][number],
  endpoint: Export["endpoints"][number],
): string | undefined {
  const { port } = oldPort;
  if (now === undefined) return `${old.host} is no longer exported to the cluster ${old.cluster}`;
  const newPort = now.ports.find((exported) => exported.port === port);
  if (newPort === undefined) return `port ${port} of ${old.host} is no longer exported`;
  if (now.addressRange !== old.addressRange)
    return "pods dial the old virtual IP until they resolve the name again";
  if (exportedProtocol(newPort) !== exportedProtocol(oldPort))
    return `pods use the old protocol ${MEANWHILE}`;
  if (endpoint.isUnready) return undefined; // the cluster does not list it
  const successor = now.endpoints.find(
    (at) =>
      at.address === endpoint.address && targetPortOf(at, port) === targetPortOf(endpoint, port),
  );
  if (successor?.serviceAccount === endpoint.serviceAccount) return undefined;
  const mistake = successor ? "expect the old identity" : "dial the old endpoint";
  return `pods ${mistake} ${MEANWHILE}: drain each host before you change it`;
}
