// Implements `status`, `promote` and `abort` for staged changes and for the steps of `meshctl adopt`.

import type { CommandUnknownOpts } from "commander";
import {
  CHANGE_ACTIONS,
  hasEnded,
  type PendingView,
  phaseText,
} from "#agent/api/operator/change-phases.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import { followChange, type PendingKind } from "#cli/change/follow-change.ts";
import {
  type CommandContext,
  clientOf,
  contextOption,
  outputOption,
} from "#cli/client/command-context.ts";
import { waitForDelivery } from "#cli/client/wait-for-agents.ts";
import { examples } from "#cli/help/help.ts";
import { print, type Table } from "#cli/output/output.ts";

export function addPendingCommands<View extends PendingView>(
  parent: CommandUnknownOpts,
  cli: CommandContext,
  kind: PendingKind<View>,
): void {
  const { noun, columns = {} } = kind;
  const { terminal } = cli;
  const add = (verb: string, summary: string) => {
    const command = parent.command(verb).summary(summary);
    examples(command, `${kind.command} ${verb} 3f9c01ab`);
    return command.addOption(outputOption()).addOption(contextOption());
  };
  const select = (views: readonly View[], id: string | undefined): View => {
    const named = views.filter((view) => view.id === (id ?? view.id));
    const running = named.filter((view) => !hasEnded(view));
    if (running.length > 1 && !kind.endTogether)
      throw new CommandFailure(
        `${running.length} ${noun}s are running`,
        `name one: ${running.map((view) => `${view.id} (by ${view.by})`).join(", ")}`,
      );
    const found = running[0] ?? named[0];
    if (found !== undefined) return found;
    throw new CommandFailure(`there is no such ${noun}`, `see \`${kind.command} status\``);
  };
  const table = (views: readonly View[]): Table => ({
    columns: ["id", "change", "by", "phase", ...Object.keys(columns), "notes"],
    rows: views.map((view) => [
      view.id,
      view.title,
      view.by,
      phaseText(view),
      ...Object.values(columns).map((cell) => cell(view)),
      view.notes.join("; "),
    ]),
    empty: `no ${noun} was started yet`,
  });
  add("status", `show the latest ${noun}s and their results`)
    .argument("[id]", `show only this ${noun}, and exit with 3 if it was rolled back`)
    .option("--wait", `follow that ${noun}, or the latest, until it ends`)
    .action(async (id, options) => {
      const client = clientOf(cli, options);
      const views = await kind.list(client);
      if (id === undefined && !options.wait)
        return await print(terminal, options.output, views, () => table(views));
      const found = select(views, id);
      const view = options.wait ? await followChange(kind, client, terminal, found) : found;
      await print(terminal, options.output, [view], () => table([view]));
      kind.throwIfFailed(view);
    });
  const help = {
    // A promotion skips the checks, so it must never reach another operator's newer change.
    promote: [`keep a ${noun}, and skip its remaining checks`, "<id>", ""],
    abort: [`roll back a ${noun} now`, "[id]", " (default: the latest)"],
  } as const;
  for (const action of CHANGE_ACTIONS) {
    const [summary, argument, usual] = help[action];
    add(action, summary)
      .argument(argument, `id of the ${noun}${usual}`)
      .action(async (id, options) => {
        const client = clientOf(cli, options);
        const decided = await kind.decide(client, select(await kind.list(client), id).id, action);
        const view = await followChange(kind, client, terminal, decided);
        await print(terminal, options.output, view, () => table([view]));
        if (action === "promote" && view.phase !== "promoted") kind.throwIfFailed(view);
        await waitForDelivery(client, terminal);
      });
  }
}
