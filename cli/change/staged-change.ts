// Starts a staged change in its turn, and describes its progress and result.

import { EXIT_ROLLED_BACK, hasEnded } from "#agent/api/operator/change-phases.ts";
import { NOT_VERIFIED, POSSIBLE_HARM, type StagedView } from "#agent/api/staging/staged-change.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import type { Terminal } from "#cli/base/terminal.ts";
import { Refusal, type ServerClient } from "#cli/client/server-client.ts";
import { shortDuration } from "#cli/output/output.ts";
import type { PendingKind } from "./follow-change.ts";

export const TURN_POLL_MS = 1_000;
export const TURN_WAIT_MS = 300_000;

/** Repeats the request when a pending change ends, because each one makes the server query all agents. */
export async function inTurn<T>(
  terminal: Terminal,
  client: ServerClient,
  request: () => Promise<T>,
): Promise<T> {
  const untilMs = terminal.nowMs() + TURN_WAIT_MS;
  for (let isFirst = true; ; isFirst = false) {
    try {
      return await request();
    } catch (error) {
      const isBusy = error instanceof Refusal && error.code === "change_pending";
      if (!isBusy || terminal.nowMs() >= untilMs) throw error;
      if (isFirst)
        terminal.err(
          "waiting for another pending change: see `meshctl rollout stage status`, or use --now",
        );
    }
    const awaited = await runningIds(client);
    do await terminal.sleep(TURN_POLL_MS);
    while (
      terminal.nowMs() < untilMs &&
      awaited.size > 0 &&
      awaited.isSubsetOf(await runningIds(client))
    );
  }
}

const runningIds = async (client: ServerClient): Promise<ReadonlySet<string>> =>
  new Set((await STAGED_CHANGES.list(client)).flatMap((view) => (hasEnded(view) ? [] : view.id)));

export const STAGED_CHANGES: PendingKind<StagedView> = {
  noun: "staged change",
  command: "meshctl rollout stage",
  graceMs: 5_000,
  columns: {
    age: ({ startedAtMs }) => shortDuration(Date.now() - startedAtMs),
    version: ({ version }) => `${version}`,
  },
  list: async (client) => (await client.v1.stages.$get()).changes,
  decide: (client, id, action) =>
    client.v1.stages[":id"].$post({ param: { id }, json: { action } }),
  progressText,
  throwIfFailed,
};

export function throwIfFailed(view: StagedView | undefined): void {
  if (view?.phase !== "rolled_back") return;
  const [reason = ""] = view.notes;
  const hint = reason.startsWith(NOT_VERIFIED)
    ? "repeat it while those calls occur or with a longer --stage-duration, or add --confirm unverified"
    : `correct the change, ${reason.startsWith(POSSIBLE_HARM) ? "repeat it with a longer --stage-duration, " : ""}or apply it with --now if that effect is intended`;
  throw new CommandFailure(
    "the change was rolled back, and nothing was stored",
    hint,
    EXIT_ROLLED_BACK,
  );
}

function progressText({ phase, stage, canaries, version }: StagedView): string {
  if (phase === "promoted") return `promoted as version ${version}`;
  if (phase === "rolled_back") return "rolled back";
  if (stage === "baseline") return "measuring the traffic before the change";
  return `running on ${stage === "canary" ? canaries.join(", ") : "all hosts"}`;
}
