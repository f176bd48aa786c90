// Prints the result of a change that its command runs in parts: an adoption or a canary upgrade.
import { EXIT_NOT_VERIFIED, EXIT_ROLLED_BACK } from "#agent/api/operator/change-phases.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import type { Terminal } from "#cli/base/terminal.ts";
import { type Format, print } from "#cli/output/output.ts";

/** With JSON or YAML, `run` gets a terminal that writes its progress to standard error. */
export async function printOutcome(
  terminal: Terminal,
  { output, dryRun }: { readonly output: Format; readonly dryRun?: true },
  run: (progress: Terminal) => Promise<object>,
): Promise<void> {
  if (output === "table") return void (await run(terminal));
  try {
    const parts = await run({ ...terminal, out: (text) => terminal.err(text) });
    await print(terminal, output, dryRun ? parts : { phase: "promoted", ...parts });
  } catch (error) {
    if (error instanceof CommandFailure && error.exitCode === EXIT_ROLLED_BACK)
      await print(terminal, output, { phase: "rolled_back", notes: [error.message] });
    if (error instanceof CommandFailure && error.exitCode === EXIT_NOT_VERIFIED)
      await print(terminal, output, { phase: "promoted", notes: [error.message] });
    throw error;
  }
}
