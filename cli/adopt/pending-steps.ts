// Describes the progress and result of a step of `meshctl adopt`.
import { EXIT_NOT_VERIFIED, EXIT_ROLLED_BACK } from "#agent/api/operator/change-phases.ts";
import { STEP_NOT_VERIFIED, type StepView } from "#agent/api/session/adoption.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import type { PendingKind } from "#cli/change/follow-change.ts";

export const ADOPTION_STEPS: PendingKind<StepView> = {
  noun: "step",
  command: "meshctl adopt",
  graceMs: 90_000,
  endTogether: true,
  list: async (client) => (await client.v1.adoption.steps.$get()).steps,
  decide: (client, id, action) =>
    client.v1.adoption.steps[":id"].$post({ param: { id }, json: { action } }),
  progressText: ({ stage, phase }) => stage ?? phase.replace("_", " "),
  throwIfFailed({ phase, title, notes }) {
    if (phase === "rolled_back")
      throw new CommandFailure(
        `${title} was rolled back: ${notes.join("; ")}`,
        "earlier waves stay. Fix the cause and repeat `meshctl adopt --apply`: it resumes here",
        EXIT_ROLLED_BACK,
      );
    throwIfUnverified([{ title, notes }]);
  },
};

export function throwIfUnverified(steps: readonly Pick<StepView, "title" | "notes">[]): void {
  const titles = steps.flatMap(({ title, notes }) =>
    notes.some((note) => note.endsWith(STEP_NOT_VERIFIED)) ? title : [],
  );
  if (titles.length > 0)
    throw new CommandFailure(
      `promoted, but not verified: ${titles.join("; ")}`,
      "make these clients open a new connection, and check `meshctl stat`",
      EXIT_NOT_VERIFIED,
    );
}
