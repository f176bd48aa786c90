// Follows a staged change. The servers run it, so the command may end or lose its server at any time.
import { hasEnded, type StagedView } from "#agent/api/staging/staged-change.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import type { Terminal } from "#cli/base/terminal.ts";
import { Refusal, type ServerClient } from "#cli/client/server-client.ts";
import { clean } from "#cli/output/output.ts";

const EXIT_REVERTED = 3;
const EXIT_HARM_SUSPECTED = 4;
const POLL_MS = 250;
const TURN_POLL_MS = 1_000;
const TURN_WAIT_MS = 300_000;
/** A change may stay unreadable for this long after its deadline. */
const UNREADABLE_MS = 5_000;

/** Repeats the request while another change is pending. */
export async function inTurn<T>(terminal: Terminal, request: () => Promise<T>): Promise<T> {
  for (let waitedMs = 0; ; waitedMs += TURN_POLL_MS) {
    try {
      return await request();
    } catch (error) {
      const isBusy = error instanceof Refusal && error.code === "change_pending";
      if (!isBusy || waitedMs >= TURN_WAIT_MS) throw error;
      if (waitedMs === 0)
        terminal.err(
          "waiting for another pending change: see `meshctl rollout stage list`, or use --now",
        );
    }
    await terminal.sleep(TURN_POLL_MS);
  }
}

/** Prints each state to standard error, and resolves to the last one. */
export async function followStages(
  terminal: Terminal,
  client: ServerClient,
  first: StagedView,
): Promise<StagedView> {
  let [view, readAtMs] = [first, terminal.nowMs()];
  terminal.err(lineOf(view));
  while (!hasEnded(view)) {
    await terminal.sleep(POLL_MS);
    const next = await readChange(client, view.id);
    if (next === undefined && terminal.nowMs() - readAtMs > view.leftMs + UNREADABLE_MS)
      throw new CommandFailure(
        `no config server reports the result of the change ${clean(view.id)}`,
        "agents revert it unless a server has committed it: check `meshctl rollout stage list` later",
      );
    if (next === undefined) continue;
    if (next.state !== view.state) terminal.err(lineOf(next));
    [view, readAtMs] = [next, terminal.nowMs()];
  }
  for (const note of view.notes) terminal.err(`  ${clean(note)}`);
  return view;
}

/** Undefined: the server is unavailable, or cannot end the overdue change. */
async function readChange(client: ServerClient, id: string): Promise<StagedView | undefined> {
  try {
    const { changes } = await client.v1.stages.$get();
    return changes.find((one) => one.id === id && (hasEnded(one) || one.leftMs > 0));
  } catch (error) {
    if (error instanceof CommandFailure) return undefined;
    throw error;
  }
}

export function throwIfFailed(view: StagedView | undefined): void {
  if (view?.isHarmSuspected === true)
    throw new CommandFailure(
      "the change is stored, but it may harm traffic",
      `check the calls in the warning, and run \`meshctl resource undo ${view.version}\` if that effect is not intended`,
      EXIT_HARM_SUSPECTED,
    );
  if (view?.state !== "reverted") return;
  const hint = "correct the change, or apply it with --now if that effect is intended";
  throw new CommandFailure("the change was reverted, and nothing was stored", hint, EXIT_REVERTED);
}

function lineOf({ id, state, canaries, version }: StagedView): string {
  const texts = {
    baseline: "measuring the traffic before the change",
    canary: `running on ${canaries.join(", ")}`,
    all: "running on all hosts",
    committed: `committed as version ${version}`,
    reverted: "reverted",
  };
  return clean(`staged change ${id}: ${texts[state]}`);
}
