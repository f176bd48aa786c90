// Authorizes a namespace writer's edits: which resources the writer may create, change and delete.
// The `role` column of KINDS names the kinds that require an admin. Pure: Mesh runs the check on the
// state that it is about to change. docs/reference/roles.md has the table.

import { isKindWith, KIND_NAMES, type Kind, type KindWith, kindOf } from "#agent/api/kinds.ts";
import type { TrafficPolicySpec } from "#agent/api/networking/destination-rule.ts";
import {
  isAdmin,
  isRole,
  type Role,
  writableNamespaces,
  writerOf,
} from "#agent/api/operator/roles.ts";
import { meshLimitCount, type SpecOfKind, titleOf } from "#agent/api/resource.ts";
import { MESH_LIMITS_MAX } from "#agent/api/schema/constants.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { REGEX_SIZE_SUM_MAX, regexSizeIn } from "#agent/api/schema/regex.ts";
import type { Problem } from "#agent/base/result.ts";
import { keyUrlsOf } from "#agent/policy/compile/workloads/request-authentication.ts";
import { isDelegated } from "#registry/delegation/limits.ts";
import { WriterLimits } from "#registry/delegation/writer-limits.ts";
import type { Edit, EditCheck } from "#registry/model/edits.ts";
import { NamespaceView } from "./namespace-view.ts";
import { Placements } from "./placement-rules.ts";
import {
  attachedRouteViolations,
  KEEP_PRIVATE,
  notOwn,
  routeCountOf,
  type Violation,
  virtualServiceViolations,
  WILDCARD_HOSTS,
} from "./route-rules.ts";
import { expressionSizeOf, telemetryViolations } from "./telemetry-rules.ts";
import { portCountOf, sizeViolations, workloadViolations } from "./workload-rules.ts";

/**
 * Per-namespace quotas for writers, because every agent compiles every route. Workloads do not
 * count as resources.
 */
export const NAMESPACE_RESOURCES_MAX = 500;
export const NAMESPACE_CHARS_MAX = 1_048_576;
const NAMESPACE_ROUTES_MAX = 2_000;
/** A host runs up to 512 Workloads, and each service takes a virtual IP. */
const NAMESPACE_WORKLOADS_MAX = 100;
const NAMESPACE_PORTS_MAX = 500;
/** One request may be compared with each value, once for each line of a repeated header. */
const NAMESPACE_POLICY_VALUES_MAX = 16_384;
/** Data threads parse them, at up to 20 µs for each character. */
const NAMESPACE_EXPRESSION_CHARS_MAX = 16_384;
export const PROBLEMS_MAX = 100;

type Rule<K extends Kind> = (spec: SpecOfKind[K], own: NamespaceView) => Iterable<Violation>;
/** Workloads have their own rules, which compare the old and the new version. */
type WritableKind = Exclude<KindWith<"role", "writer">, "Workload">;
/** Agents apply these kinds to workloads of the resource's namespace only, so a rule is optional. */
type PolicyKind = WritableKind & KindWith<"appliesTo", "workloads">;

const RULES: { readonly [K in Exclude<WritableKind, PolicyKind>]: Rule<K> } & {
  readonly [K in PolicyKind]?: Rule<K>;
} = {
  ReferenceGrant: () => [], // it only permits references to its own namespace
  PolicyTest: () => [], // its destinations are in its own namespace
  Telemetry: telemetryViolations,
  VirtualService: virtualServiceViolations,
  HTTPRoute: attachedRouteViolations,
  GRPCRoute: attachedRouteViolations,
  TCPRoute: attachedRouteViolations,
  TLSRoute: attachedRouteViolations,
  UDPRoute: attachedRouteViolations,
  DestinationRule: destinationRuleViolations,
  Sidecar: sidecarViolations,
  RateLimit: ({ external }) =>
    external
      ? [["spec.external", "can use up the limits of other namespaces in that service"]]
      : [],
  RequestAuthentication: (spec, own) =>
    keyUrlsOf(spec)
      .filter((url) => !own.fetchesKeysFrom(url))
      .map((url) => [
        "spec.jwtRules",
        `make agents and servers fetch ${url}: write the keys in \`jwks\`, or use a URL that the mesh already uses`,
      ]),
  Rollout: (spec, own) =>
    (["from", "to"] as const)
      .filter((side) => !own.owns(spec[side].host))
      .map((side) => [`spec.${side}.host`, notOwn(spec[side].host, own)]),
  BackendTLSPolicy: ({ targetRefs }, own) =>
    targetRefs.flatMap(({ kind, name }, i) =>
      kind === "Service" && own.owns(name) ? [] : [[`spec.targetRefs[${i}]`, notOwn(name, own)]],
    ),
};

const isWritable = (kind: string): kind is WritableKind =>
  kind !== "Workload" && isKindWith(kind, "role", "writer");

/** The kinds that a writer may create. */
export const WRITABLE_KINDS: readonly Kind[] = KIND_NAMES.filter(isWritable);

/**
 * The check for an operator with these roles. It reports the fields that require another role.
 * Undefined for an admin.
 */
export function writerCheck(roles: readonly Role[]): EditCheck | undefined {
  if (isAdmin(roles)) return undefined;
  const written = writableNamespaces(roles);
  return (edits, documents, state) => {
    const placements = state && new Placements(state);
    const limits = state && new WriterLimits(state, edits);
    return [...Map.groupBy(edits, (edit) => edit.subject.metadata.namespace)]
      .flatMap(([namespace, some]) => {
        if (!written.includes(namespace)) return some.map(foreignNamespaceProblem);
        const full = quotaProblems(namespace, some, documents);
        if (full.length > 0) return full;
        const own = NamespaceView.forWriting(namespace, documents);
        return some.flatMap((edit) =>
          (edit.subject.kind === "Workload"
            ? violationsOfWorkload(edit, own, placements, limits)
            : forAdmin(violationsOf(edit, own))
          ).map(([path, reason]) => problem(edit, path, reason)),
        );
      })
      .slice(0, PROBLEMS_MAX);
  };
}

function foreignNamespaceProblem(edit: Edit): Problem {
  const { namespace } = edit.subject.metadata;
  const role = writerOf(namespace);
  const needed = isRole(role) ? `${role} or admin` : "admin";
  return problem(edit, "metadata.namespace", `is ${namespace}, which needs the role ${needed}`);
}

const problem = ({ subject }: Edit, path: string, reason: string): Problem => ({
  document: titleOf(subject),
  path,
  reason,
  severity: "error",
});

const forAdmin = (violations: Iterable<Violation>): Violation[] =>
  [...violations].map(([path, reason]) => [path, `${reason}; only an admin may write this`]);

function violationsOfWorkload(
  edit: Edit,
  own: NamespaceView,
  placements: Placements | undefined,
  limits: WriterLimits | undefined,
): Violation[] {
  const { before, after, subject } = edit;
  const common = forAdmin([...specViolations(subject, own), ...sizeViolations(edit)]);
  const delegated = limits?.ofDelegated(edit);
  if (delegated !== undefined) return [...common, ...delegated];
  if (before === undefined || after === undefined) {
    const reason = `is Workload, which redirects a host's processes and ports: ask an admin for a Delegation of its hosts, user and ports to the namespace ${own.name}`;
    return [...common, ["kind", reason]];
  }
  const foreign = limits?.ofOthers(before, after) ?? [];
  return [...common, ...forAdmin([...workloadViolations(before, after, placements), ...foreign])];
}

/**
 * Also checks the stored version: a writer cannot replace or delete a resource that only an admin
 * could write.
 */
function* violationsOf({ before, after, subject }: Edit, own: NamespaceView): Iterable<Violation> {
  if (!isWritable(kindOf(subject)))
    return yield ["kind", `is ${subject.kind}, which affects hosts or other namespaces`];
  const fresh = after === undefined ? [] : specViolations(after, own);
  yield* fresh;
  if (fresh.length === 0 && before !== undefined)
    for (const [path, reason] of specViolations(before, own))
      yield [path, `of the stored resource ${reason}`];
}

/** The fields of a resource that need an admin. Empty for a kind that writers cannot create. */
export function specViolations(document: ResourceDocument, own: NamespaceView): Violation[] {
  const kind = kindOf(document);
  // checkResource() has validated each spec against the schema of its kind.
  const rule = (isWritable(kind) ? RULES[kind] : undefined) as Rule<Kind> | undefined;
  // Policies, logs and traces of that namespace see the headers, and routes can send them elsewhere.
  // A Workload's labels and ports can make it an endpoint of the provider.
  const provider = isKindWith(kind, "role", "writer") ? own.providerWithHeaders : undefined;
  if (provider !== undefined)
    return [
      [
        "metadata.namespace",
        `may serve the provider ${provider}, whose secret headers this resource could reveal`,
      ],
    ];
  return [...(rule?.(document.spec as SpecOfKind[Kind], own) ?? [])];
}

/** A namespace over its quota may still shrink. */
function quotaProblems(
  namespace: string,
  edits: readonly Edit[],
  documents: readonly ResourceDocument[],
): Problem[] {
  const stored = documents.filter(({ metadata }) => metadata.namespace === namespace);
  const isTeams = (one: ResourceDocument) => one.kind === "Workload" && isDelegated(one, documents);
  const quotas: readonly (readonly [number, string, (one: ResourceDocument) => number])[] = [
    [NAMESPACE_RESOURCES_MAX, "resources", ({ kind }) => (kind === "Workload" ? 0 : 1)],
    [NAMESPACE_WORKLOADS_MAX, "delegated Workloads", (one) => Number(isTeams(one))],
    [
      NAMESPACE_PORTS_MAX,
      "ports in delegated Workloads",
      (one) => (isTeams(one) ? portCountOf(one) : 0),
    ],
    [
      NAMESPACE_ROUTES_MAX,
      `routes (matches times destinations times hosts; a wildcard host counts as ${WILDCARD_HOSTS})`,
      routeCountOf,
    ],
    [MESH_LIMITS_MAX / 16, "limits with `scope: MESH`", meshLimitCount],
    [REGEX_SIZE_SUM_MAX, "instructions in regexes", ({ spec }) => regexSizeIn(spec)],
    [
      NAMESPACE_POLICY_VALUES_MAX,
      "values in policies that match requests",
      ({ kind, spec }) => (isKindWith(kind, "matchesRequests", true) ? valuesIn(spec) : 0),
    ],
    [NAMESPACE_EXPRESSION_CHARS_MAX, "characters in expressions", expressionSizeOf],
    [NAMESPACE_CHARS_MAX, "characters of JSON", (one) => JSON.stringify(one).length],
  ];
  return quotas.flatMap(([max, unit, sizeOf]) => {
    const sum = (some: readonly (ResourceDocument | undefined)[]): number =>
      some.reduce((total, one) => total + (one === undefined ? 0 : sizeOf(one)), 0);
    const growth = sum(edits.map(({ after }) => after)) - sum(edits.map(({ before }) => before));
    if (growth <= 0 || sum(stored) + growth <= max) return [];
    const reason = `namespace ${namespace} would have more than ${max} ${unit}: delete some, or ask an admin`;
    return { path: "", reason, severity: "error" as const };
  });
}

/** Counts each list and mapping too. checkResource() has bounded the depth. */
const valuesIn = (value: unknown): number =>
  typeof value === "object" && value !== null
    ? Object.values(value).reduce((sum: number, inner) => sum + valuesIn(inner), 1)
    : 1;

const HOST_FILES = ["caCertificates", "caCrl", "clientCertificate", "privateKey"] as const;

function* destinationRuleViolations(
  spec: SpecOfKind["DestinationRule"],
  own: NamespaceView,
): Iterable<Violation> {
  const isOwn = own.owns(spec.host);
  if (!isOwn && !own.isPrivate(spec.exportTo) && spec.workloadSelector === undefined)
    yield ["spec.host", `${notOwn(spec.host, own)}: ${KEEP_PRIVATE}`];
  // The rule would replace the admin's, including its TLS, and its limits could fail the checks.
  const provider = isOwn ? undefined : own.providerMatching(spec.host);
  if (provider !== undefined)
    yield ["spec.host", `covers the provider ${provider}, whose connections an admin configures`];
  yield* trafficPolicyViolations(spec.trafficPolicy, "spec.trafficPolicy", isOwn);
  for (const [i, { trafficPolicy }] of (spec.subsets ?? []).entries())
    yield* trafficPolicyViolations(trafficPolicy, `spec.subsets[${i}].trafficPolicy`, isOwn);
}

function* trafficPolicyViolations(
  policy: TrafficPolicySpec | undefined,
  path: string,
  isOwn: boolean,
): Iterable<Violation> {
  if (policy === undefined) return;
  for (const name of ["tunnel", "proxyProtocol"] as const)
    if (policy[name] !== undefined && !isOwn)
      yield [`${path}.${name}`, "changes how agents connect to a service of another namespace"];
  yield* tlsViolations(policy.tls, `${path}.tls`, isOwn);
  for (const [i, { tls }] of (policy.portLevelSettings ?? []).entries())
    yield* tlsViolations(tls, `${path}.portLevelSettings[${i}].tls`, isOwn);
}

function* tlsViolations(
  tls: TrafficPolicySpec["tls"],
  path: string,
  isOwn: boolean,
): Iterable<Violation> {
  if (tls === undefined) return;
  if (tls.credentialName !== undefined)
    yield [`${path}.credentialName`, "names a secret, and secrets belong to the whole mesh"];
  for (const name of HOST_FILES)
    if (tls[name] !== undefined)
      yield [`${path}.${name}`, "makes agents read a file of their host"];
  // The agent's own connections bypass the redirect of its host.
  if (!isOwn && tls.mode !== "ISTIO_MUTUAL")
    yield [`${path}.mode`, "turns off mTLS to a service of another namespace"];
}

function* sidecarViolations(
  { ingress = [], egress = [] }: SpecOfKind["Sidecar"],
  own: NamespaceView,
): Iterable<Violation> {
  const provider = egress.length > 0 ? own.ambiguousProvider : undefined;
  if (provider !== undefined)
    yield ["spec.egress", `chooses among the ServiceEntries of the provider ${provider}`];
  if (ingress.length > 0) yield ["spec.ingress", "uses ports, sockets and files of hosts"];
  for (const [i, { bind, captureMode }] of egress.entries())
    if (bind !== undefined || captureMode === "NONE")
      yield [`spec.egress[${i}]`, "binds a port on hosts (bind, captureMode NONE)"];
}
