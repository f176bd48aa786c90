// Checks an operator's change of resources: it must pass the stored PolicyTests, and match its dry run.
// Changes of hosts, grants and discovered data, and automatic reverts, are never checked here.

import type { ApplyResponse } from "#agent/api/operator/operator-api.ts";
import { readWorkload, refOf, specOf, titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { MeshSettings } from "#agent/api/session/session.ts";
import { err, ok, type Problem, type Result } from "#agent/base/result.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import { pauseAfter } from "#agent/io/slices.ts";
import { WorkExceeded, WorkMeter } from "#agent/policy/compile/inputs/work-meter.ts";
import { meshHost } from "#agent/policy/match/hosts.ts";
import { isGateway } from "#registry/changes/rule-references.ts";
import { TOO_MUCH_WORK, WORK_MAX, type WorkLimit } from "#registry/changes/work-limit.ts";
import { isDelegated } from "#registry/delegation/limits.ts";
import { withDerivedResources } from "#registry/model/derived-resources.ts";
import { documentsOf, isRoute, ofKind } from "#registry/model/document-index.ts";
import type { Edit } from "#registry/model/edits.ts";
import { type PendingChange, withOverlay } from "#registry/pending/pending-change.ts";
import { withRows } from "#registry/store/sorted-rows.ts";
import type { MeshState } from "#registry/store/store.ts";
import { TABLES } from "#registry/store/store.ts";
import { affectsAccess, configuresGateways, WORKLOAD_KINDS } from "./declared-mesh.ts";
import { comparisonOf, findLosses, type Versions } from "./losses.ts";
import { clientOf, isPolicyTest, PolicyTestRunner } from "./policy-tests.ts";
import { newGaps } from "./protections/gaps.ts";

import { newlySharedNamespaces } from "./shared-namespaces.ts";

const LISTED_FAILURES_MAX = 100;

export interface ReviewRequest {
  readonly edits: readonly Edit[];
  readonly isDryRun: boolean;
  /** Turns failing tests into warnings. */
  readonly isForced?: boolean;
  /** Present if the author is a writer. */
  readonly writableNamespaces?: readonly string[] | undefined;
  readonly planId?: string | undefined;
  readonly workLimit?: WorkLimit | undefined;
  /** The connected hosts whose agents do not redirect all outbound TCP. */
  readonly openEgressHosts?: readonly string[];
}
type Review = Pick<ApplyResponse, "warnings" | "opened" | "weakened" | "ineffective" | "planId">;
interface Rejection {
  readonly code: "invalid_resource" | "forbidden" | "tests_failed" | "plan_changed";
  readonly problems: readonly Problem[];
}

/** Without a request, the change is not an operator's, and passes. */
export async function reviewChange(
  state: MeshState,
  request: ReviewRequest | undefined,
  mesh: MeshSettings,
  pending: readonly PendingChange[] = [],
): Promise<Result<Review, Rejection>> {
  if (request === undefined) return ok({ warnings: [] });
  await pauseAfter(request.edits.length);
  const found = new Map<string, Problem>();
  // A pending change is later committed or reverted without a check, so both outcomes must pass.
  const bases = new Set([state, withOverlay(state, pending)]);
  for (const base of bases)
    for (const one of await testProblems(base, request, mesh)) found.set(JSON.stringify(one), one);
  const errors = [...found.values()].filter(({ severity }) => severity === "error");
  if (errors.length > 0)
    return err({ code: "tests_failed", problems: errors.slice(0, LISTED_FAILURES_MAX) });
  const warnings = [...found.values()].slice(0, LISTED_FAILURES_MAX);
  const { edits, workLimit } = request;
  await pauseAfter(edits.length);
  const unitsMax = workLimit === undefined ? Number.POSITIVE_INFINITY : WORK_MAX;
  const work = new WorkMeter(unitsMax, unitsMax);
  const versionsOf = (base: MeshState): Versions => {
    const [before, after] = [resolvedDocuments(base), resolvedDocuments(withEdits(base, edits))];
    return { before, after, edits, settings: mesh, work };
  };
  try {
    const { writableNamespaces, isDryRun } = request;
    const problems = writableNamespaces
      ? await roleProblems([...bases].map(versionsOf), writableNamespaces)
      : [];
    if (problems.length > 0 && !isDryRun) return err({ code: "forbidden", problems });
    warnings.push(...problems.map((problem): Problem => ({ ...problem, severity: "warning" })));
    return await reviewPlan(state, request, versionsOf(state), warnings);
  } catch (error) {
    if (!(error instanceof WorkExceeded)) throw error;
    return err({ code: "invalid_resource", problems: [TOO_MUCH_WORK] });
  } finally {
    workLimit?.record(work.spent);
  }
}

/** Errors for the lost protections that a writer of these namespaces cannot edit. Throws WorkExceeded. */
async function roleProblems(outcomes: readonly Versions[], writableNamespaces: readonly string[]) {
  for (const versions of outcomes) {
    const how = await comparisonOf(versions);
    const delegated = new Set(
      versions.edits
        .map(({ before, subject }) => before ?? subject)
        .filter((one) => one.kind === "Workload" && isDelegated(one, versions.before))
        .map(titleOf),
    );
    const { weakened = [] } = how
      ? await findLosses({ ...how, writableNamespaces, delegated })
      : {};
    if (weakened.length > 0)
      return weakened.slice(0, LISTED_FAILURES_MAX).map(({ subject, protection }): Problem => {
        const reason = `the change removes ${protection} from ${subject}, which an admin requires; only an admin may do this`;
        return { path: "", reason, severity: "error" };
      });
  }
  return [];
}

/** Throws WorkExceeded. */
async function reviewPlan(
  { hosts, discovered }: MeshState,
  request: ReviewRequest,
  versions: Versions,
  warnings: readonly Problem[],
): Promise<Result<Review, Rejection>> {
  const { edits, isDryRun } = request;
  const isReviewed = isDryRun || request.planId !== undefined;
  const how = await comparisonOf(versions);
  const { opened, ...losses } =
    how && isReviewed ? await findLosses(how) : { opened: [], weakened: [] };
  const shared = isReviewed ? newlySharedNamespaces(versions.before, versions.after, hosts) : [];
  const weakened = [...losses.weakened, ...shared];
  const deleted = edits.flatMap(({ subject, after }) => (after ? [] : refOf(subject)));
  const sourced = discovered.map(({ name, namespace = "default" }) => meshHost(name, namespace));
  const gaps = how ? await newGaps(how, request.openEgressHosts ?? [], new Set(sourced)) : [];
  const ineffective = gaps.map(({ place, message }) => ({ place, message }));
  const planId = sha256Hex(JSON.stringify([deleted, opened, weakened, ...ineffective]));
  if ((request.planId ?? planId) !== planId) return err({ code: "plan_changed", problems: [] });
  const ofGaps = gaps.slice(0, LISTED_FAILURES_MAX).map(({ place, message, hint }): Problem => {
    return { document: place, path: "spec", reason: `${message}: ${hint}`, severity: "warning" };
  });
  return ok({
    warnings: [...warnings, ...ofGaps],
    ...(ineffective.length > 0 && { ineffective }),
    ...(opened.length > 0 && { opened }),
    ...(weakened.length > 0 && { weakened }),
    ...(isDryRun && { planId }),
  });
}

const resolvedDocuments = (state: MeshState) =>
  documentsOf(withDerivedResources(state).state.resources);

function withEdits(state: MeshState, edits: readonly Edit[]): MeshState {
  const put = edits.flatMap(({ after }) => (after ? { document: after, revision: 0 } : []));
  const remove = edits.flatMap(({ after, subject }) => (after ? [] : refOf(subject)));
  return { ...state, resources: withRows(state.resources, TABLES.resources, put, remove) };
}

/**
 * A failure is an error if the change writes the test, or breaks it from its own namespace or the
 * whole mesh's configuration. Any other failure is a warning, so that a test cannot block another team.
 */
async function testProblems(
  state: MeshState,
  { edits, isForced, workLimit }: ReviewRequest,
  mesh: MeshSettings,
): Promise<Problem[]> {
  const written = new Set(
    edits.flatMap(({ after }) => (after && isPolicyTest(after) ? titleOf(after) : [])),
  );
  if (written.size === 0 && ofKind(documentsOf(state.resources), "PolicyTest").length === 0)
    return [];
  const subjects = edits
    .map(({ subject }) => subject)
    .filter((one) => affectsAccess(one) || isPolicyTest(one));
  const touched = new Set(subjects.map(namespaceOf));
  const isMeshWide = touched.has(mesh.rootNamespace) || subjects.some(configuresGateways);
  const mayBlock = (test: ResourceDocument): boolean =>
    isMeshWide || touched.has(namespaceOf(test));
  const clients = new Set(edits.filter(changesIdentity).map(({ subject }) => namespaceOf(subject)));
  const hasClient = (test: ResourceDocument): boolean =>
    specOf(test, "PolicyTest").cases.some((one) =>
      clients.has(clientOf(one, namespaceOf(test))[0]),
    );
  const after = documentsOf(withEdits(state, edits).resources);
  // A Gateway's policy also applies to workloads of other namespaces that serve it.
  const gateways = new Set(
    edits.some((edit) => targetsGateway(edit) || isRoute(edit.subject))
      ? ofKind(after, "Workload").filter(isGateway).map(namespaceOf)
      : [],
  );
  const tests = ofKind(after, "PolicyTest").filter(
    (one) => mayBlock(one) || hasClient(one) || gateways.has(namespaceOf(one)),
  );
  const run = async (documents: readonly ResourceDocument[], some: readonly ResourceDocument[]) => {
    if (some.length === 0) return [];
    const runner = new PolicyTestRunner(documents, mesh);
    const failures = await runner.run(some, workLimit && WORK_MAX);
    workLimit?.record(runner.spent);
    return failures;
  };
  const failures = await run(after, tests);
  const failed = new Set(failures.map(({ problem }) => problem.document));
  const stored = tests.filter(
    (one) => mayBlock(one) && failed.has(titleOf(one)) && !written.has(titleOf(one)),
  );
  const blocking = new Set(stored.map(titleOf));
  const earlier = new Set((await run(documentsOf(state.resources), stored)).map(({ key }) => key));
  return failures.map(({ problem, key, cause, namespace }) => {
    const { document = "" } = problem;
    // A writer could otherwise fill its budget, so that any mesh-wide policy exceeds it.
    const isCaused = cause === "case" || (cause === "work" && touched.has(namespace));
    const isBroken = blocking.has(document) && isCaused && !earlier.has(key);
    return !isForced && (written.has(document) || isBroken)
      ? problem
      : { ...problem, severity: "warning" };
  });
}

const namespaceOf = ({ metadata }: ResourceDocument): string => metadata.namespace;

const targetsGateway = ({ before, after }: Edit): boolean =>
  [before, after].some(
    (one) =>
      one?.kind === "AuthorizationPolicy" &&
      specOf(one, one.kind).targetRefs?.some(({ kind }) => kind === "Gateway"),
  );

function changesIdentity({ before, after }: Edit): boolean {
  if (before === undefined || !WORKLOAD_KINDS.includes(before.kind)) return false;
  if (after?.kind !== "Workload") return true;
  return readWorkload(before).serviceAccount !== readWorkload(after).serviceAccount;
}
