// Sends a write that the server rejects if it breaks live calls, and gets the operator's confirmation.

import type { Command } from "commander";
import type { Terminal } from "#cli/base/terminal.ts";
import { Refusal } from "#cli/client/server-client.ts";
import { yesOption } from "./change-options.ts";
import { collectRisks, confirmRisks } from "./risks.ts";

export type ConfirmOptions = Parameters<typeof confirmRisks>[2];

export const CONFIRM_HELP = "with `broken-calls`: continue even if live calls would fail";

export const withConfirmOptions = (command: Command, help = CONFIRM_HELP) =>
  command.addOption(yesOption()).option("--confirm <risks>", help, collectRisks);

/** A confirmation in the options skips the server's check, so that no host can delay the write. */
export async function sendConfirmed<T>(
  terminal: Terminal,
  options: ConfirmOptions,
  send: (query: { readonly confirm?: "broken-calls" }) => Promise<T>,
): Promise<T> {
  if (!isConfirmed(options))
    try {
      return await send({});
    } catch (cause) {
      if (!(cause instanceof Refusal && cause.code === "unconfirmed")) throw cause;
      await confirmEffects(terminal, cause.message.split("\n"));
    }
  return send({ confirm: "broken-calls" });
}

export const isConfirmed = ({ yes, confirm = [] }: ConfirmOptions): boolean =>
  yes === true || confirm.includes("broken-calls");

/** Prints the effects, and throws a CommandFailure unless the operator accepts them at a prompt. */
export function confirmEffects(terminal: Terminal, effects: readonly string[]): Promise<void> {
  for (const effect of effects) terminal.err(effect);
  return confirmRisks(terminal, ["broken-calls"], {});
}
