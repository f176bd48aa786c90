// Implements `meshctl completion`: generates the bash and zsh completion script from the command
// tree.
import { usage } from "../base/failure.ts";
import type { AddCommand } from "../client/command-context.ts";
import { allCommands, type CommandHelp, examples, helpOf } from "../help/help.ts";
import { FORMATS } from "../output/output.ts";
import { KIND_WORDS } from "./kinds.ts";

export const addCompletion: AddCommand = (program, { terminal }) => {
  const command = program
    .command("completion")
    .summary("print a shell completion script")
    .description(
      "Prints a script that completes meshctl's commands and options. The .deb and .rpm packages already install it for bash and zsh.",
    )
    .argument("<shell>", "name of the shell: bash or zsh")
    .action((shell: string) => terminal.out(completionScript(helpOf(program), shell)));
  examples(
    command,
    "source <(meshctl completion bash)",
    "meshctl completion zsh > ~/.zfunc/_meshctl   # a directory in $fpath",
  );
};

/**
 * Builds the script, with the completions of each command path taken from the commands themselves.
 */
export function completionScript(help: CommandHelp, shell: string): string {
  if (shell !== "bash" && shell !== "zsh")
    throw usage(`${JSON.stringify(shell)} is not a supported shell`, "choose one of bash, zsh");
  const cases = allCommands(help)
    .map(wordsOf)
    .map(
      ([path, words]) => `    ${JSON.stringify(path)}) words=${JSON.stringify(words.join(" "))} ;;`,
    );
  // zsh runs bash completions through bashcompinit.
  const layer =
    shell === "zsh" ? "#compdef meshctl\nautoload -U +X bashcompinit && bashcompinit\n" : "";
  return `${layer}${FUNCTION.replace("@CASES@", cases.join("\n"))}`;
}

/** The command's path without `meshctl`, and the words that may follow it. */
function wordsOf({ name, commands, options }: CommandHelp): [path: string, words: string[]] {
  const path = name.split(" ").slice(1).join(" ");
  return [
    path,
    [
      ...commands.map((one) => one.name.slice(name.length + 1)),
      ...(["get", "describe", "delete"].includes(path) ? KIND_WORDS : []),
      ...options.flatMap(([flags]) => flags.split(/,? /).filter((word) => word.startsWith("-"))),
      "--help",
    ],
  ];
}

const FUNCTION = `_meshctl() {
  local cur prev path words i
  cur="\${COMP_WORDS[COMP_CWORD]}"
  prev="\${COMP_WORDS[COMP_CWORD-1]}"
  case "$prev" in
    -o|--output) COMPREPLY=($(compgen -W "${FORMATS.join(" ")}" -- "$cur")); return ;;
    -f|--filename|--token-file|--admin) COMPREPLY=($(compgen -f -- "$cur")); return ;;
  esac
  path=""
  for ((i = 1; i < COMP_CWORD; i++)); do
    case "\${COMP_WORDS[i]}" in -*) break ;; esac
    path="\${path:+$path }\${COMP_WORDS[i]}"
  done
  words=""
  while :; do
    case "$path" in
@CASES@
    esac
    [ -n "$words" ] && break
    [ -z "$path" ] && break
    case "$path" in *" "*) path="\${path% *}" ;; *) path="" ;; esac
  done
  COMPREPLY=($(compgen -W "$words" -- "$cur"))
}
complete -F _meshctl meshctl`;
