// A process of test/netns/cgroup-rules.test.ts: applies the plan from stdin as the agent does, and prints what it found and which programs it ran.

import { hostRunner, type Runner } from "../../../agent/os/process/exec.ts";
import { applyRedirect, chooseBackend } from "../../../agent/redirect/backends/apply.ts";
import { nftDifferences } from "../../../agent/redirect/backends/nft-kernel.ts";
import { withoutHolds } from "../../../agent/redirect/plan/nfqueue.ts";
import type { RedirectPlan } from "../../../agent/redirect/plan/plan.ts";

export interface Job {
  readonly plan: RedirectPlan;
  /** A command for nft, before all else. */
  readonly first?: string;
}

export interface Outcome {
  readonly backend: string;
  /** Differences from the plan. */
  readonly before: readonly string[];
  readonly after: readonly string[];
  readonly changed: boolean;
  /** Commands that printed a rule for a cgroup. */
  readonly listings: readonly string[];
  /** All input of programs. */
  readonly loaded: string;
}

const job = (await Bun.stdin.json()) as Job;
// Not every kernel has nft's `queue`.
const plan = { ...job.plan, chains: withoutHolds(job.plan.chains) };
const host = hostRunner();
const listings: string[] = [];
let loaded = "";
const runner: Runner = {
  ...host,
  async run(argv, input) {
    const ran = await host.run(argv, input);
    if (ran.stdout.includes("cgroupv2")) listings.push(argv.join(" "));
    loaded += input ?? "";
    return ran;
  },
};

function must<T>(result: { ok: true; value: T } | { ok: false; error: string }): T {
  if (!result.ok) throw new Error(result.error);
  return result.value;
}

if (job.first !== undefined) await host.run(["nft", job.first]);
const backend = must(await chooseBackend(runner));
const before = must(await nftDifferences(plan, runner));
const { changed } = must(await applyRedirect(plan, runner));
const after = must(await nftDifferences(plan, runner));
console.log(
  JSON.stringify({ backend, before, after, changed, listings, loaded } satisfies Outcome),
);
