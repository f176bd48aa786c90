// Implements `meshctl completion`: generates the bash and zsh completion script from the command
// tree.

import { usage } from "#cli/base/failure.ts";
import { linesOf } from "#cli/base/safe-text.ts";
import type { AddCommand } from "#cli/client/command-context.ts";
import { allCommands, type CommandHelp, examples, helpOf } from "#cli/help/help.ts";
import { FORMATS } from "#cli/output/output.ts";
import { KIND_WORDS } from "./kinds.ts";

export const addCompletion: AddCommand = (program, { terminal }) => {
  const command = program
    .command("completion")
    .summary("print a shell completion script")
    .description(
      "Prints a script that completes meshctl's commands and options. The .deb and .rpm packages already install it for bash and zsh.",
    )
    .argument("<shell>", "name of the shell: bash or zsh")
    .action((shell) => terminal.out(linesOf(completionScript(helpOf(program), shell))));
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
      ([path, words]) => `    ${JSON.stringify(path)}) echo ${JSON.stringify(words.join(" "))} ;;`,
    );
  const script = shell === "zsh" ? ZSH : BASH;
  return script.replace("@CASES@", cases.join("\n"));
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

/** Both shells run this. `_meshctl_words ARG...` prints the words that may follow those arguments. */
const FUNCTIONS = `_meshctl_after() {
  case "$1" in
@CASES@
  esac
}
_meshctl_words() {
  local known="" arg
  for arg in "$@"; do
    [ -n "$(_meshctl_after "\${known:+$known }$arg")" ] || break
    known="\${known:+$known }$arg"
  done
  _meshctl_after "$known"
}`;
const TAKES_FILE = "-f|--filename|--*-file|--*config|--admin|--cert|--key";

const BASH = `${FUNCTIONS}
_meshctl() {
  local cur="\${COMP_WORDS[COMP_CWORD]}"
  case "\${COMP_WORDS[COMP_CWORD-1]}" in
    -o|--output) COMPREPLY=($(compgen -W "${FORMATS.join(" ")}" -- "$cur")) ;;
    ${TAKES_FILE}) COMPREPLY=() ;; # falls back to file names
    *) COMPREPLY=($(compgen -W "$(_meshctl_words "\${COMP_WORDS[@]:1:COMP_CWORD-1}")" -- "$cur")) ;;
  esac
}
complete -o default -F _meshctl meshctl`;

/** The last line makes it work both as an autoloaded file in $fpath and when sourced. */
const ZSH = `#compdef meshctl
${FUNCTIONS}
_meshctl() {
  case "\${words[CURRENT-1]}" in
    -o|--output) compadd ${FORMATS.join(" ")} ;;
    ${TAKES_FILE}) _files ;;
    *) compadd -- $(_meshctl_words \${words[2,CURRENT-1]}) ;;
  esac
}
if [ "\${funcstack[1]}" = _meshctl ]; then _meshctl; else compdef _meshctl meshctl; fi`;
