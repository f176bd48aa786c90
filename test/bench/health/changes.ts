// Stages changes. An even seed generates one, and an odd seed follows the histories of public
// repositories. Each mesh works in batches: it forces changes so that its clients can classify them,
// restarts its agents, and then stages them. So no prediction sees the calls of a forced change.
import { findRisks } from "#cli/change/risks.ts";
import { type Change, drawEdit } from "./history.ts";
import { type Mesh, summarize } from "./mesh.ts";
import { mutate } from "./mutation.ts";
import { listing, printCase, type Row } from "./report.ts";

const SOURCES = ["generated", "history"] as const;
type Source = (typeof SOURCES)[number];
const OUTCOMES = { 0: "stored", 1: "refused", 3: "reverted" } as const;
type Outcome = (typeof OUTCOMES)[keyof typeof OUTCOMES] | "error";
/** The reasons why a change counts as neither harmful nor harmless. */
const EXCLUSIONS = ["invalid", "weakens security", "only fails a PolicyTest"] as const;
type Exclusion = (typeof EXCLUSIONS)[number];
const BATCH_SIZE = 12;
const DRY_RUN = "apply --dry-run --no-prediction -o json -f -";

interface Case extends Change {
  readonly seed: number;
  readonly source: Source;
}

interface Classified extends Case {
  /** The failed calls while the change was forced. */
  readonly forced: readonly string[];
}

interface Excluded extends Case {
  readonly exclusion: Exclusion;
  readonly output: string;
}

interface Trial {
  readonly seed: number;
  readonly source: Source;
  readonly isHarmful: boolean;
  readonly outcome: Outcome;
  /** The clients saw harm after only one of the forced and the staged change. It counts as harmful. */
  readonly isInconsistent: boolean;
}

/** Stages `count` harmful and `count` harmless changes, half from each source, or fewer if the seeds end. */
export async function runChanges(
  meshes: readonly Mesh[],
  seeds: Iterator<number>,
  count: number,
): Promise<Row[]> {
  const wanted = {
    generated: { harmful: Math.ceil(count / 2), harmless: Math.ceil(count / 2) },
    history: { harmful: Math.floor(count / 2), harmless: Math.floor(count / 2) },
  };
  const queue: Classified[] = [];
  const excluded: Excluded[] = [];
  const trials: Trial[] = [];
  const needsMore = (source: Source) => Math.max(...Object.values(wanted[source])) > 0;
  // An edit without a mistake is meant to work, so it is skipped once only harmful ones are missing.
  const isWanted = ({ source, isMistyped }: Case) =>
    isMistyped === false ? wanted[source].harmless > 0 : needsMore(source);
  const admit = ({ source, forced }: Classified) =>
    wanted[source][forced.length > 0 ? "harmful" : "harmless"]-- > 0;

  async function classifyBatch(mesh: Mesh): Promise<boolean> {
    let hasClassified = false;
    for (let added = 0; added < BATCH_SIZE && SOURCES.some(needsMore); ) {
      const { done, value: seed } = seeds.next();
      if (done) break;
      const drawn = drawCase(mesh, seed);
      if (!isWanted(drawn)) continue;
      hasClassified = true;
      const result = await classify(mesh, drawn);
      if ("exclusion" in result) excluded.push(printExcluded(result));
      else if (admit(result)) {
        queue.push(result);
        added++;
      }
    }
    return hasClassified;
  }

  async function work(mesh: Mesh): Promise<void> {
    for (;;) {
      if (await classifyBatch(mesh)) await mesh.restartAgents();
      else if (queue.length === 0) return;
      for (let i = 0; i < BATCH_SIZE; i++) {
        const next = queue.shift();
        if (next !== undefined) trials.push(await stage(mesh, next));
      }
    }
  }

  await Promise.all(meshes.map(work));
  return [...SOURCES, "both sources"].flatMap((group) => {
    const isMember = ({ source }: { source: Source }) => [source, "both sources"].includes(group);
    return tabulate(trials.filter(isMember), excluded.filter(isMember)).map((row) => ({
      ...row,
      title: `${group}: ${row.title}`,
    }));
  });
}

function drawCase({ files }: Mesh, seed: number): Case {
  if (seed % 2 === 1) return { seed, source: "history", ...drawEdit(files.documents, seed) };
  const { changed, description } = mutate(files.documents, seed);
  return { seed, source: "generated", documents: [changed], description };
}

/** Forces the change, lets the clients decide, and restores the resources. */
async function classify(mesh: Mesh, drawn: Case): Promise<Classified | Excluded> {
  const { documents } = drawn;
  const exclude = (exclusion: Exclusion, output: string) => ({ ...drawn, exclusion, output });
  const checked = await mesh.meshctl(DRY_RUN, ...documents);
  // A failed check hides the plan.
  const plan =
    checked.code === 0 ? checked : await mesh.meshctl(`${DRY_RUN} --force`, ...documents);
  if (plan.code === 0 && findRisks(JSON.parse(plan.stdout)).includes("weaker-security"))
    return exclude("weakens security", plan.stderr);
  const problems = await mesh.force(...documents);
  if (problems !== undefined) return exclude("invalid", problems);
  const forced = summarize(await mesh.judge());
  await mesh.restore(documents);
  if (forced.length === 0 && checked.stderr.includes("a PolicyTest fails"))
    return exclude("only fails a PolicyTest", checked.stderr);
  return { ...drawn, forced };
}

function printExcluded(excluded: Excluded): Excluded {
  const { seed, source, description, exclusion, output } = excluded;
  printCase(
    { seed, source, mutation: description, outcome: exclusion, output },
    `${seed} ${exclusion}: ${description}`,
  );
  return excluded;
}

async function stage(mesh: Mesh, classified: Classified): Promise<Trial> {
  const { seed, source, documents, description, forced } = classified;
  const startMs = Date.now();
  const { code, stdout, stderr } = await mesh.meshctl("apply -f -", ...documents);
  const tookMs = Date.now() - startMs;
  const output = stdout + stderr;
  // A crash or a lost server also exits with 1.
  const isError =
    !(code in OUTCOMES) || (code === 1 && !/nothing was (changed|applied)/.test(output));
  const outcome = isError ? "error" : OUTCOMES[code as keyof typeof OUTCOMES];
  if (isError) await mesh.meshctl("rollout stage abort");
  const stored = outcome === "stored" ? summarize(await mesh.judge()) : undefined;
  // After a rollback, the mesh must work without another change.
  if (outcome === "reverted") await mesh.recover();
  else if (outcome !== "refused") await mesh.restore(documents);
  const isInconsistent = stored !== undefined && stored.length > 0 !== forced.length > 0;
  const isHarmful = forced.length > 0 || isInconsistent;
  const trial: Trial = { seed, source, isHarmful, outcome, isInconsistent };
  printCase(
    {
      ...trial,
      mutation: description,
      evidence: { forced, stored },
      code,
      tookMs,
      output,
    },
    `${seed} ${isHarmful ? "harmful" : "harmless"}, ${outcome}: ${description}`,
  );
  return trial;
}

function tabulate(trials: readonly Trial[], excluded: readonly Excluded[]): Row[] {
  const harmful = trials.filter(({ isHarmful }) => isHarmful);
  const harmless = trials.filter(({ isHarmful }) => !isHarmful);
  const row = (group: readonly Trial[], ...outcomes: Outcome[]): Row =>
    listing(
      `of ${group.length} ${group === harmful ? "harmful" : "harmless"} changes, ${outcomes.join(" or ")}`,
      group.filter(({ outcome }) => outcomes.includes(outcome)),
    );
  return [
    {
      ...row(harmful, "refused", "reverted"),
      seeds: [],
    },
    row(harmful, "stored"),
    row(harmless, "reverted"),
    row(harmless, "refused"),
    { ...row(harmless, "stored"), seeds: [] },
    listing(
      "failed commands",
      trials.filter(({ outcome }) => outcome === "error"),
    ),
    listing(
      "harmful in only one of two trials",
      trials.filter(({ isInconsistent }) => isInconsistent),
    ),
    ...EXCLUSIONS.map((reason) =>
      listing(
        `not counted, ${reason}`,
        excluded.filter(({ exclusion }) => exclusion === reason),
      ),
    ),
  ];
}
