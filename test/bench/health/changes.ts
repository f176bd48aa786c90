// Stages generated changes. Each mesh works in batches: it forces changes so that its clients can
// classify them, restarts its agents, and then stages them. So no prediction sees the calls of a
// forced change.
import { type Mesh, summarize } from "./mesh.ts";
import { type Mutation, mutate } from "./mutation.ts";
import { listing, printCase, type Row } from "./report.ts";

const OUTCOMES = { 0: "stored", 1: "refused", 3: "reverted" } as const;
type Outcome = (typeof OUTCOMES)[keyof typeof OUTCOMES] | "error";
const BATCH_SIZE = 12;
/** Weaker security always needs a confirmation, so only the checks of traffic decide here. */
const APPLY = "apply --confirm weaker-security -f -";

interface Classified {
  readonly seed: number;
  readonly mutation: Mutation;
  /** The failed calls while the change was forced. */
  readonly forced: readonly string[];
}

interface Trial {
  readonly seed: number;
  readonly isHarmful: boolean;
  readonly outcome: Outcome;
  /** The clients saw harm after only one of the forced and the staged change. It counts as harmful. */
  readonly isInconsistent: boolean;
}

/** Stages `count` harmful and `count` harmless changes, or fewer if the seeds end. */
export async function runChanges(
  meshes: readonly Mesh[],
  seeds: Iterator<number>,
  count: number,
): Promise<Row[]> {
  const found = { harmful: 0, harmless: 0, invalid: 0 };
  const queue: Classified[] = [];
  const trials: Trial[] = [];
  const needsMore = () => Math.min(found.harmful, found.harmless) < count;
  const admit = (isHarmful: boolean) => found[isHarmful ? "harmful" : "harmless"]++ < count;

  async function classifyBatch(mesh: Mesh): Promise<boolean> {
    let hasForced = false;
    for (let added = 0; added < BATCH_SIZE && needsMore(); ) {
      const { done, value: seed } = seeds.next();
      if (done) break;
      const mutation = mutate(mesh.files.documents, seed);
      const output = await mesh.force(mutation.changed);
      if (output !== undefined) {
        found.invalid++;
        printCase(
          { seed, mutation: mutation.description, outcome: "invalid", output },
          `${seed} invalid: ${mutation.description}`,
        );
        continue;
      }
      hasForced = true;
      const forced = summarize(await mesh.judge());
      await mesh.restore(mutation.original);
      if (!admit(forced.length > 0)) continue;
      queue.push({ seed, mutation, forced });
      added++;
    }
    return hasForced;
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
  return [
    ...tabulate(trials),
    { title: "invalid changes, not counted above", count: found.invalid },
  ];
}

async function stage(mesh: Mesh, { seed, mutation, forced }: Classified): Promise<Trial> {
  const startMs = Date.now();
  const { code, stdout, stderr } = await mesh.meshctl(APPLY, mutation.changed);
  const tookMs = Date.now() - startMs;
  const output = stdout + stderr;
  // A crash or a lost server also exits with 1.
  const isError = !(code in OUTCOMES) || (code === 1 && !output.includes("nothing was changed"));
  const outcome = isError ? "error" : OUTCOMES[code as keyof typeof OUTCOMES];
  if (isError) await mesh.meshctl("rollout stage abort");
  const stored = outcome === "stored" ? summarize(await mesh.judge()) : undefined;
  // After a rollback, the mesh must work without another change.
  if (outcome === "reverted") await mesh.recover();
  else if (outcome !== "refused") await mesh.restore(mutation.original);
  const isInconsistent = stored !== undefined && stored.length > 0 !== forced.length > 0;
  const isHarmful = forced.length > 0 || isInconsistent;
  const trial: Trial = { seed, isHarmful, outcome, isInconsistent };
  printCase(
    {
      ...trial,
      mutation: mutation.description,
      evidence: { forced, stored },
      code,
      tookMs,
      output,
    },
    `${seed} ${isHarmful ? "harmful" : "harmless"}, ${outcome}: ${mutation.description}`,
  );
  return trial;
}

function tabulate(trials: readonly Trial[]): Row[] {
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
  ];
}
