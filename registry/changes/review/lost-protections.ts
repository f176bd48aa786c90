// Finds the protections that a change removes, apart from ALLOW policies (opened-workloads.ts).
// It compares effective settings, so a renamed or replaced resource loses nothing.

import type { LostProtection } from "#agent/api/operator/operator-api.ts";
import { readDestinationRule, titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { MeshSettings } from "#agent/api/session/session.ts";
import { ProblemList } from "#agent/policy/compile/inputs/rule.ts";
import { PeerAuthentications } from "#agent/policy/compile/services/peer-authentication.ts";
import { compileAuthorization } from "#agent/policy/compile/workloads/authorization.ts";
import { oidcScopeOf } from "#agent/policy/compile/workloads/oidc.ts";
import type { PolicyScope } from "#agent/policy/policy-scope.ts";
import { timeSlices } from "#registry/changes/check-documents.ts";
import { hostsIn } from "#registry/changes/rule-references.ts";
import { WORK_MAX, type WorkLimit } from "#registry/changes/work-limit.ts";
import type { Edit } from "#registry/model/edits.ts";
import { configuresGateways, type DeclaredMesh, type DeclaredWorkload } from "./declared-mesh.ts";
import { dynamicPortLosses } from "./dynamic-ports.ts";
import { indexOf, MATCHES_PER_WORK, policiesOf, workloadsOf } from "./opened-workloads.ts";
import { weakenedListeners } from "./weakened-listeners.ts";

/** Yields to the event loop between workloads. Undefined: the search exceeds `workLimit`. */
export async function weakenedWorkloads(
  [before, after]: readonly [DeclaredMesh, DeclaredMesh],
  edits: readonly Edit[],
  mesh: MeshSettings,
  workLimit: WorkLimit | undefined,
): Promise<LostProtection[] | undefined> {
  const edited = new Set(edits.map(({ subject }) => subject.metadata.namespace));
  const old = protectionsIn(before, mesh);
  const now = protectionsIn(after, mesh);
  const successors = new Map(workloadsOf(after).map((workload) => [workload.title, workload]));
  const yieldIfDue = timeSlices();
  const found: LostProtection[] = [];
  let work = 0;
  for (const workload of workloadsOf(before)) {
    const { namespace, name, title, spec } = workload;
    if (!edited.has(namespace) && !edited.has(mesh.rootNamespace) && !spec.process.agent) continue;
    await yieldIfDue();
    const next = successors.get(title);
    found.push(...dynamicPortLosses([before, after], workload, next, mesh));
    // An app still listens on a port that leaves the mesh, but a gateway closes it.
    const remaining = portsOf(next);
    const ports = [...portsOf(workload)].filter(
      (port) => !spec.process.agent || remaining.has(port),
    );
    work += (ports.length * (old.cost(workload) + now.cost(workload))) / MATCHES_PER_WORK;
    workLimit?.record(work);
    if (workLimit !== undefined && work > WORK_MAX) return undefined;
    const lossesAt = (port: number) =>
      lostBetween(
        old.at(workload, port),
        next && remaining.has(port) ? now.at(next, port) : UNPROTECTED,
      ).map((protection) => ({
        subject: `port ${port} of workload ${namespace}/${name}`,
        protection,
      }));
    found.push(...ports.flatMap(lossesAt));
  }
  return found;
}

type PortProtections = ReturnType<ReturnType<typeof protectionsIn>["at"]>;

const lostBetween = (before: PortProtections, after: PortProtections): string[] =>
  [
    before.mtls === "strict" && after.mtls !== "strict" && "STRICT mTLS",
    before.mtls === "permissive" && after.mtls === "disable" && "mTLS",
    before.denyCount > after.denyCount && "a DENY policy",
    before.customCount > after.customCount && "a CUSTOM policy",
    before.loginCount > after.loginCount && "an OIDCAuthentication",
  ].filter((protection) => protection !== false);

const UNPROTECTED = { mtls: undefined, denyCount: 0, customCount: 0, loginCount: 0 };

export const portsOf = ({ backs = [], serves = [] }: Partial<DeclaredWorkload> = {}): Set<number> =>
  new Set([...backs.flatMap(({ ports }) => ports), ...serves.map(({ port }) => port)]);

function protectionsIn(declared: DeclaredMesh, mesh: MeshSettings) {
  const { PeerAuthentication, OIDCAuthentication } = declared.sources;
  const modes = new PeerAuthentications(PeerAuthentication, mesh.rootNamespace, new ProblemList());
  const byNamespace = Map.groupBy(PeerAuthentication, ({ namespace }) => namespace);
  const denying = declared.sources.AuthorizationPolicy.filter(
    ({ spec }) => (spec.action === "DENY" || spec.action === "CUSTOM") && spec.rules?.length,
  );
  const policiesFor = indexOf(policiesOf(denying), mesh);
  return {
    cost: (workload: DeclaredWorkload): number =>
      policiesFor(workload).length +
      OIDCAuthentication.length +
      (byNamespace.get(workload.namespace)?.length ?? 0),
    at(workload: DeclaredWorkload, port: number) {
      const { namespace, labels, backs } = workload;
      const coversPort = ({ ports, clients }: PolicyScope) =>
        ports?.includes(port) !== false || clients?.some((listener) => listener.port === port);
      const logins = OIDCAuthentication.flatMap((policy) => oidcScopeOf(policy, workload) ?? []);
      // Without providers, each CUSTOM policy compiles to a DENY that lacks its provider.
      const policies = compileAuthorization(policiesFor(workload), workload, mesh).deny.filter(
        coversPort,
      );
      const customCount = policies.filter(({ lacks }) => lacks !== undefined).length;
      const isBacked = backs.some(({ ports }) => ports.includes(port));
      const mtls = isBacked ? modes.modeOf(namespace, labels, port) : undefined;
      return {
        mtls,
        denyCount: policies.length - customCount,
        customCount,
        loginCount: logins.filter(coversPort).length,
      };
    },
  };
}

type Documents = readonly ResourceDocument[];
/** The protections of each subject. */
type Protections = ReadonlyMap<string, readonly (string | false)[]>;

/** The losses of gateway listeners, of clients' TLS, and of the outbound policy. */
export function weakenedSettings(
  before: Documents,
  after: Documents,
  edits: readonly Edit[],
): LostProtection[] {
  const subjects = edits.map(({ subject }) => subject);
  const hasEdit = (...kinds: string[]) => subjects.some(({ kind }) => kinds.includes(kind));
  const found: LostProtection[] = [];
  if (subjects.some(configuresGateways)) found.push(...weakenedListeners(before, after));
  if (hasEdit("DestinationRule")) found.push(...weakenedClientTls(before, after));
  if (hasEdit("MeshConfig", "Sidecar")) found.push(...openedEgress(before, after, edits));
  return found;
}

const compare = (before: Protections, after: Protections): LostProtection[] =>
  [...before].flatMap(([subject, protections]) =>
    [...new Set(protections)].flatMap((protection) =>
      protection && !after.get(subject)?.includes(protection) ? { subject, protection } : [],
    ),
  );

function weakenedClientTls(before: Documents, after: Documents): LostProtection[] {
  const old = clientTlsByHost(before);
  const now = clientTlsByHost(after);
  const external = new Set(after.filter(({ kind }) => kind === "ServiceEntry").flatMap(hostsIn));
  const protectionsOf = (version: typeof old): Protections =>
    new Map(
      [...old, ...now].map(([subject, [first]]) => {
        const settings = version.get(subject) ?? [];
        const originated = settings.filter(({ mode }) => mode === "SIMPLE" || mode === "MUTUAL");
        const protections = [
          !external.has(first?.host ?? "") &&
            settings.every(({ mode }) => mode === "ISTIO_MUTUAL") &&
            "mTLS",
          originated.length > 0 && "TLS origination",
          originated.every((tls) => !tls.insecureSkipVerify) &&
            "the verification of the server's certificate",
        ];
        return [subject, protections];
      }),
    );
  return compare(protectionsOf(old), protectionsOf(now));
}

function clientTlsByHost(documents: Documents) {
  const settings = documents
    .filter(({ kind }) => kind === "DestinationRule")
    .flatMap((document) => {
      const { host, trafficPolicy, subsets = [] } = readDestinationRule(document);
      const { namespace } = document.metadata;
      return [trafficPolicy, ...subsets.map((subset) => subset.trafficPolicy)]
        .flatMap((policy) => [policy, ...(policy?.portLevelSettings ?? [])])
        .flatMap((policy) => (policy?.tls ? { ...policy.tls, host, namespace } : []));
    });
  return Map.groupBy(
    settings,
    ({ host, namespace }) => `calls to ${host} (namespace ${namespace})`,
  );
}

function openedEgress(before: Documents, after: Documents, edits: readonly Edit[]) {
  type Spec = { readonly outboundTrafficPolicy?: { readonly mode?: string } } | undefined;
  const modeOf = (document?: ResourceDocument) =>
    (document?.spec as Spec)?.outboundTrafficPolicy?.mode;
  const [oldDefault, newDefault] = [before, after].map((documents) =>
    modeOf(documents.find(({ kind }) => kind === "MeshConfig")),
  );
  return edits
    .filter(({ subject }) => subject.kind === "MeshConfig" || subject.kind === "Sidecar")
    .filter((edit) => (modeOf(edit.before) ?? oldDefault) === "REGISTRY_ONLY")
    .filter((edit) => (modeOf(edit.after) ?? newDefault) !== "REGISTRY_ONLY")
    .map(({ subject }) => ({ subject: titleOf(subject), protection: "REGISTRY_ONLY" }));
}
