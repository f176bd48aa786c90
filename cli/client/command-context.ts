// The context that every command receives, and the options that many share.
import { type Command, Option } from "commander";
import { messageOf } from "../../agent/base/errors.ts";
import type { Terminal } from "../base/terminal.ts";
import { alternatives } from "../help/help.ts";
import type { Programs } from "../options/programs.ts";
import { FORMATS, type Format, parseFormat } from "../output/output.ts";
import { type Context, chooseContext, contextsFile, replaceRoot } from "./contexts.ts";
import { ServerClient } from "./server-client.ts";

export interface CommandContext {
  readonly terminal: Terminal;
  readonly programs: Programs;
  /** For a command that succeeds but exits with a nonzero code, such as `diff`. */
  setExitCode(code: number): void;
}

export type AddCommand = (program: Command, cli: CommandContext) => void;

export interface ServerOptions {
  readonly context?: string;
}
export const withServer = (command: Command): Command =>
  command.option("--context <name>", "context to use (default: the current context)");
export function contextOf({ terminal }: CommandContext, { context }: ServerOptions): Context {
  const chosen = chooseContext(terminal.env, context);
  const storeRoot = (caPem: string): void => {
    try {
      replaceRoot(contextsFile(terminal.env), chosen.caPem, caPem);
    } catch (error) {
      terminal.err(
        `warning: cannot store the mesh's new root (${messageOf(error)}): run \`meshctl login\` again`,
      );
    }
  };
  return { ...chosen, storeRoot };
}
export const clientOf = (cli: CommandContext, options: ServerOptions): ServerClient =>
  new ServerClient(contextOf(cli, options), (text) => cli.terminal.err(text));

export interface OutputOptions {
  readonly output: Format;
}
export const withOutput = (command: Command): Command =>
  command.addOption(
    new Option("-o, --output <format>", `output format: ${alternatives(FORMATS)}`)
      .argParser(parseFormat)
      .default("table"),
  );

export interface FileOptions {
  readonly filename: readonly string[];
}
export const withFiles = (command: Command): Command =>
  command.addOption(
    new Option(
      "-f, --filename <path>",
      "file or directory to read, or - for standard input; repeatable",
    )
      .argParser<readonly string[]>((path, before) => [...(before ?? []), path])
      .default([]),
  );
