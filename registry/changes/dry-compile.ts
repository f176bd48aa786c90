// Finds the problems that a change introduces, by dry-compiling as little as possible: only the
// affected slice of the mesh where one exists (dry-compile-slice.ts). The number of shared counters
// depends on the whole mesh. A full compile measures it, and each slice adds its growth to that
// figure.

import { meshLimitCount, titleOf } from "#agent/api/resource.ts";
import { MESH_LIMITS_MAX } from "#agent/api/schema/constants.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { CatalogEndpoint } from "#agent/api/session/session.ts";
import { addTo } from "#agent/base/add-to.ts";
import type { Problem } from "#agent/base/result.ts";
import type { ScopedUnit } from "#registry/model/units.ts";
import {
  type Candidate,
  COMPILED_HOSTS_MAX,
  type DryCompileResult,
  dryCompile,
  hostsToCompile,
  problemKey,
  SLOTS_MAX,
  WRITER_SLOTS_MAX,
} from "./compile-hosts.ts";
import { type Slice, sliceOf } from "./dry-compile-slice.ts";
import { TOO_MUCH_WORK, type WorkLimit } from "./work-limit.ts";

/**
 * Up to this many config units, an operator's change is compiled with the whole mesh, which is
 * cheap at that size.
 */
const SMALL_UNITS_MAX = 200;
/**
 * A full compile includes this many of the hosts that need the most counters, so that the estimate
 * always covers them.
 */
const HEAVY_HOSTS_MAX = 4;

export interface ProposedChange {
  readonly current: Candidate | undefined;
  readonly candidate: Candidate;
  readonly put: readonly ResourceDocument[];
  readonly removed: readonly ResourceDocument[];
  readonly isByWriter: boolean;
  readonly workLimit?: WorkLimit | undefined;
}

export interface ValidationResult {
  /** All problems of the changed documents, plus new problems of other documents. */
  readonly problems: readonly Problem[];
  /** Makes this change the baseline. Call it once the change is committed. */
  adopt(): void;
}

/**
 * The last committed change that was dry-compiled. Later joins and other servers' changes become
 * part of the next slice.
 */
interface Baseline {
  readonly candidate: Candidate;
  /** Estimated number of counters on the host that needs the most. */
  readonly slotCount: number;
  /** By host: the measured counters of the heaviest hosts, plus any host's growth since then. */
  readonly weights: ReadonlyMap<string, number>;
  /** The result of its full compile, if it had one. */
  readonly whole?: DryCompileResult;
}

export class DryCompiler {
  #baseline: Baseline | undefined;

  async validate(change: ProposedChange): Promise<ValidationResult> {
    const sample = hostsToCompile(change.candidate.state, [...change.put, ...change.removed]);
    const compiled =
      (await this.#compileSlice(change, sample)) ?? (await this.#compileWhole(change, sample));
    return {
      problems: [...compiled.problems, ...tooManyMeshLimits(change)],
      adopt: () => {
        this.#baseline = compiled.baseline;
      },
    };
  }

  /** Compiles only the affected slice. Undefined: a full compile is needed. */
  async #compileSlice(change: ProposedChange, sample: readonly string[]) {
    const { current, candidate, put, removed, isByWriter } = change;
    const last = this.#baseline;
    const { publication: after } = candidate;
    const isSmall = after.unitCount <= SMALL_UNITS_MAX && put.length + removed.length > 0;
    if (last === undefined || current === undefined || isSmall) return undefined;
    const { publication: before } = last.candidate;
    const bases = new Set([before, current.publication]);
    const changed = [...bases].flatMap((base) => after.differenceTo(base));

    const slice = sliceOf({
      changed,
      before,
      after: candidate,
      sample,
      hostsMax: COMPILED_HOSTS_MAX,
    });
    if (slice === undefined) return undefined;
    // The other shards of a large service would add the same counters and problems to both sides.
    const isShardsOnly =
      bases.size === 1 &&
      put.length + removed.length === 0 &&
      changed.every((unit) => unit.endpoints);
    const narrow = (version: Candidate) =>
      isShardsOnly ? withOnlyEndpoints(version, changed) : version;
    const now = await dryCompileWithinLimit(
      { ...change, candidate: narrow(candidate) },
      slice.hosts,
      slice,
    );
    if (now === undefined) return this.#tooMuchWork();
    const then = await dryCompile(narrow(last.candidate), slice.hosts, { slice });
    const { weights, growth } = weightsAfter(last.weights, now, then);
    const slotCount = last.slotCount + growth;
    // The estimate is inexact, so it is trusted only far from the limit.
    if (growth > 0 && slotCount > (isByWriter ? WRITER_SLOTS_MAX : SLOTS_MAX) / 2) return undefined;
    const known = bases.size === 1 ? then : await dryCompileBefore(change, now, slice.hosts, slice);
    const found = { ...now, problems: newProblems(now, known, put) };
    // Another document's warning may already exist outside the slice. Only an operator's change
    // displays warnings.
    const hasReader = put.length + removed.length > 0;
    const elsewhere = hasReader ? await dryCompileBefore(change, found, sample) : EMPTY_RESULT;
    return {
      problems: newProblems(found, elsewhere, put),
      baseline: { candidate, slotCount, weights },
    };
  }

  async #compileWhole(change: ProposedChange, sample: readonly string[]) {
    const { current, candidate, put, isByWriter } = change;
    const heavy = heaviest(this.#baseline?.weights ?? new Map()).map(([host]) => host);
    const hosts = [...new Set([...sample, ...heavy])];
    const now = await dryCompileWithinLimit(change, hosts);
    if (now === undefined) return this.#tooMuchWork();
    const slotCount = mostSlots(now);
    const isGreedy = isByWriter && slotCount > WRITER_SLOTS_MAX;
    const before =
      isGreedy && current
        ? await dryCompile(current, hosts)
        : (this.#knownResult(current, hosts) ?? (await dryCompileBefore(change, now, hosts)));
    const problems = newProblems(now, before, put);
    if (isGreedy && slotCount > mostSlots(before)) {
      const reason =
        "the mesh would need more than half of an agent's shared counters: remove subsets, ports or limits, or ask an admin";
      problems.push({ path: "", reason, severity: "error" });
    }
    return {
      problems,
      baseline: { candidate, slotCount, weights: new Map(heaviest(now.slotCounts)), whole: now },
    };
  }

  /** The baseline's result, if it compiled this version for exactly these hosts. */
  #knownResult(version: Candidate | undefined, hosts: readonly string[]) {
    const { candidate, whole } = this.#baseline ?? {};
    if (whole === undefined || candidate !== version) return undefined;
    const compiled = new Set(whole.slotCounts.keys());
    return compiled.symmetricDifference(new Set(hosts)).size === 0 ? whole : undefined;
  }

  #tooMuchWork() {
    return { problems: [TOO_MUCH_WORK], baseline: this.#baseline };
  }
}

/** The candidate with only those of its endpoints that `units` list. */
function withOnlyEndpoints(candidate: Candidate, units: readonly ScopedUnit[]): Candidate {
  const endpoints = new Map<string, CatalogEndpoint[]>();
  for (const unit of units.filter((changed) => candidate.publication.has(changed)))
    for (const endpoint of unit.endpoints ?? []) addTo(endpoints, unit.service ?? "", endpoint);
  return { ...candidate, catalog: { ...candidate.catalog, endpoints } };
}

function tooManyMeshLimits({ put, candidate }: ProposedChange): Problem[] {
  if (!put.some(meshLimitCount)) return [];
  const count = candidate.state.resources.reduce(
    (sum, one) => sum + meshLimitCount(one.document),
    0,
  );
  const reason = `the mesh would have more than ${MESH_LIMITS_MAX} limits with \`scope: MESH\`: delete some, or combine them with \`by\``;
  return count > MESH_LIMITS_MAX ? [{ path: "", reason, severity: "error" }] : [];
}

/** Dry-compiles the mesh with the change. Undefined: the change exceeds its work limit. */
function dryCompileWithinLimit(
  { current, candidate, workLimit }: ProposedChange,
  hosts: readonly string[],
  slice?: Slice,
): Promise<DryCompileResult | undefined> {
  if (workLimit === undefined) return dryCompile(candidate, hosts, { slice });
  return workLimit.run(
    (work) => dryCompile(candidate, hosts, { slice, work }),
    async (work) => current && dryCompile(current, hosts, { slice, work }),
  );
}

/** Adds each host's growth in counters to its weight. `growth` is the largest of any host. */
function weightsAfter(before: Baseline["weights"], now: DryCompileResult, then: DryCompileResult) {
  const weights = new Map(before);
  let growth = 0;
  for (const [host, count] of now.slotCounts) {
    const more = count - (then.slotCounts.get(host) ?? 0);
    if (more > 0) weights.set(host, (weights.get(host) ?? 0) + more);
    growth = Math.max(growth, more);
  }
  return { weights, growth };
}

const EMPTY_RESULT: DryCompileResult = { problems: [], slotCounts: new Map() };

/**
 * Dry-compiles the mesh as it was before the change, but only if a problem could predate the
 * change.
 */
async function dryCompileBefore(
  { current, put }: ProposedChange,
  now: DryCompileResult,
  hosts: readonly string[],
  slice?: Slice,
): Promise<DryCompileResult> {
  const titles = new Set(put.map(titleOf));
  const isNeeded = now.problems.some(({ document = "" }) => !titles.has(document));
  return isNeeded && current !== undefined
    ? await dryCompile(current, hosts, { slice })
    : EMPTY_RESULT;
}

function newProblems(
  now: DryCompileResult,
  before: DryCompileResult,
  put: readonly ResourceDocument[],
): Problem[] {
  const known = new Set(before.problems.map(problemKey));
  const titles = new Set(put.map(titleOf));
  return now.problems.filter(
    (one) => titles.has(one.document ?? "") || !known.has(problemKey(one)),
  );
}

const mostSlots = ({ slotCounts }: DryCompileResult): number => Math.max(0, ...slotCounts.values());

const heaviest = (weights: ReadonlyMap<string, number>): [string, number][] =>
  [...weights].sort(([, a], [, b]) => b - a).slice(0, HEAVY_HOSTS_MAX);
