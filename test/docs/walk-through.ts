// Extracts the shell commands of a page, so that tests run the text that readers see.
import { textOf } from "./pages.ts";

interface ShellBlock {
  /** From a first line `# on MACHINE`. Undefined: the block runs in a checkout. */
  readonly machine: string | undefined;
  /** One entry for each command that a reader types. A here-document stays with its command. */
  readonly commands: readonly string[];
}

export const readShellBlocks = (page: string): ShellBlock[] =>
  [...textOf(page).matchAll(/^```sh\n(?:# on (.*)\n)?([\s\S]*?)^```$/gm)].map(
    ([, machine, script = ""]) => ({
      machine,
      commands: script.split(/\n(?=\S)(?![\s\S]*^END$)/m),
    }),
  );

/** The walk-through on real hosts, in order. */
export const WALK_THROUGH = readShellBlocks("docs/guide/install.md").flatMap(
  ({ machine, commands }) => (machine === undefined ? [] : [{ machine, commands }]),
);
