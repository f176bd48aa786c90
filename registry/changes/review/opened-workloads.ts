// Finds the workloads that a change opens. As in Istio, a port without an ALLOW policy admits every
// client. So a deletion, or a new selector, label, action or dry-run annotation, can open one.
import type { OpenedWorkload } from "#agent/api/operator/operator-api.ts";
import { titleOf } from "#agent/api/resource.ts";
import type { MeshSettings } from "#agent/api/session/session.ts";
import type { ReachedPort } from "#agent/policy/authz/attributes.ts";
import { authorizeConnection } from "#agent/policy/authz/authorize.ts";
import { compileAuthorization } from "#agent/policy/compile/workloads/authorization.ts";
import { policyScopeOf } from "#agent/policy/compile/workloads/policy-targets.ts";
import { timeSlices } from "#registry/changes/check-documents.ts";
import { WORK_MAX, type WorkLimit } from "#registry/changes/work-limit.ts";
import type { Edit } from "#registry/model/edits.ts";
import type { DeclaredMesh, DeclaredWorkload } from "./declared-mesh.ts";

type Policies = DeclaredMesh["sources"]["AuthorizationPolicy"];
type PolicyIndex = (workload: DeclaredWorkload) => Policies;

/** Comparisons of a policy with a workload or port that make one unit of WORK_MAX. */
export const MATCHES_PER_WORK = 100;

/** Yields to the event loop between workloads. Undefined: the search exceeds `workLimit`. */
export async function openedWorkloads(
  [before, after]: readonly [DeclaredMesh, DeclaredMesh],
  edits: readonly Edit[],
  mesh: MeshSettings,
  workLimit: WorkLimit | undefined,
): Promise<OpenedWorkload[] | undefined> {
  const old = policiesOf(before.sources.AuthorizationPolicy);
  const now = policiesOf(after.sources.AuthorizationPolicy);
  const titles = new Set(edits.map(({ subject }) => titleOf(subject)));
  const edited = [...old, ...now].filter(({ title }) => titles.has(title));
  const [oldOf, nowOf, editedOf] = [indexOf(old, mesh), indexOf(now, mesh), indexOf(edited, mesh)];
  const successors = new Map(workloadsOf(after).map((one) => [one.title, one]));
  const opened: OpenedWorkload[] = [];
  const yieldIfDue = timeSlices();
  let work = 0;
  for (const one of workloadsOf(before)) {
    await yieldIfDue();
    const next = successors.get(one.title);
    const candidates = editedOf(one);
    const isAffected =
      next === undefined ||
      targetKey(one) !== targetKey(next) ||
      candidates.some((policy) => policyScopeOf(policy, one, mesh.rootNamespace));
    const matches = isAffected
      ? (oldOf(one).length + candidates.length) * portCountOf(next ?? one)
      : 0;
    work += (candidates.length + matches) / MATCHES_PER_WORK;
    workLimit?.record(work);
    if (workLimit !== undefined && work > WORK_MAX) return undefined;
    if (isAffected)
      opened.push(...compare(one, accessOf(one, oldOf, mesh), accessOf(next, nowOf, mesh)));
  }
  return opened;
}

/** Returns a lookup of the policies that may apply to a workload. */
export function indexOf(policies: Policies, { rootNamespace }: MeshSettings): PolicyIndex {
  const groups = Map.groupBy(policies, ({ namespace }) => namespace);
  return ({ namespace, serves }) =>
    serves.length > 0
      ? policies
      : [...new Set([namespace, rootNamespace])].flatMap((one) => groups.get(one) ?? []);
}

const portCountOf = ({ backs, serves }: DeclaredWorkload): number =>
  backs.reduce((sum, { ports, hosts }) => sum + ports.length * hosts.length, 1) +
  serves.flatMap(({ hosts }) => hosts).length;

export const workloadsOf = (mesh: DeclaredMesh): DeclaredWorkload[] =>
  [...new Set(mesh.sources.Workload.map(({ namespace }) => namespace))].flatMap((namespace) =>
    mesh.workloadsIn(namespace),
  );

const targetKey = ({ labels, backs, serves }: DeclaredWorkload): string =>
  JSON.stringify([labels, backs, serves]);

/** Retains only a rule that matches everything, so that large policies cost nothing to compile. */
export const policiesOf = (policies: Policies): Policies =>
  policies.map((one) => {
    const matchesAll = one.spec.rules?.some(
      ({ from, to, when }) => !from?.length && !to?.length && !when?.length,
    );
    return { ...one, spec: { ...one.spec, rules: matchesAll ? [{}] : [] } };
  });

/** One service or gateway host on one port. Policies with `targetRefs` distinguish them. */
interface Access {
  readonly port: number;
  readonly host: string;
  readonly isOpen: boolean;
}

function accessOf(
  workload: DeclaredWorkload | undefined,
  index: PolicyIndex,
  mesh: MeshSettings,
): Access[] {
  if (workload === undefined) return [];
  const { allow } = compileAuthorization(index(workload), workload, mesh);
  const anyClient = { identity: undefined, address: "" };
  const at = (called: Omit<ReachedPort, "address">, host: string): Access => {
    const destination = { ...called, address: "" };
    const { allowed } = authorizeConnection({ deny: [], allow }, anyClient, destination, host);
    return { port: called.port, host, isOpen: allowed };
  };
  return [
    ...workload.backs.flatMap(({ ports, hosts }) =>
      ports.flatMap((port) => hosts.map((service) => at({ port, service }, service))),
    ),
    ...workload.serves.flatMap((listener) => listener.hosts.map((host) => at(listener, host))),
  ];
}

function compare(
  { namespace, name, spec }: DeclaredWorkload,
  before: readonly Access[],
  after: readonly Access[],
): OpenedWorkload[] {
  const keyOf = ({ port, host }: Access): string => `${port} ${host}`;
  const wasOpen = new Set(before.filter(({ isOpen }) => isOpen).map(keyOf));
  const restricted = new Set(before.filter(({ isOpen }) => !isOpen).map(({ port }) => port));
  if (restricted.size === 0) return [];
  const open = new Set(
    after.filter((one) => one.isOpen && !wasOpen.has(keyOf(one))).map(({ port }) => port),
  );
  const declared = new Set(after.map(({ port }) => port));
  // An app still listens on a port that leaves the mesh, but a gateway closes it.
  const undeclared = spec.process.agent
    ? []
    : [...restricted].filter((port) => !declared.has(port));
  const workload = `${namespace}/${name}`;
  return [
    { workload, ports: [...open], isUndeclared: false },
    { workload, ports: undeclared, isUndeclared: true },
  ].filter(({ ports }) => ports.length > 0);
}
