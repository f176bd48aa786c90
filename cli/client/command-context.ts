// The context that every command receives, and the options that many share.

import { type Command, Option } from "commander";
import { invalidValueText, type ValueType } from "#agent/api/options/option-table.ts";
import { codeOf, messageOf } from "#agent/base/errors.ts";
import { usage } from "#cli/base/failure.ts";
import type { Terminal } from "#cli/base/terminal.ts";
import { alternatives } from "#cli/help/help.ts";
import type { Programs } from "#cli/options/programs.ts";
import { FORMATS, type Format, parseFormat } from "#cli/output/output.ts";
import {
  type Context,
  chooseContext,
  contextName,
  contextsFile,
  replaceRoot,
  updateContext,
} from "./contexts.ts";
import { ServerClient } from "./server-client.ts";
import { parseServerUrl, serverUrlText } from "./server-connection.ts";

export interface CommandContext {
  readonly terminal: Terminal;
  readonly programs: Programs;
  /** For a command that succeeds but exits with a nonzero code, such as `diff`. A later failure exits with at least this code. */
  setExitCode(code: number): void;
}

export type AddCommand = (program: Command, cli: CommandContext) => void;

/** The options of the command that `Define` returns. */
export type OptionsOf<Define extends (parent: never) => { opts(): unknown }> = ReturnType<
  ReturnType<Define>["opts"]
>;

export interface ServerOptions {
  readonly context?: string;
}
export const contextOption = () =>
  new Option("--context <name>", "context to use (default: the current context)");

export function contextOf({ terminal }: CommandContext, { context }: ServerOptions): Context {
  const chosen = chooseContext(terminal.env, context);
  const storeRoot = (caPem: string): void => {
    try {
      replaceRoot(contextsFile(terminal.env), chosen.caPem, caPem);
    } catch (error) {
      terminal.err(
        `warning: cannot store the mesh's new root (${messageOf(error)}): run \`meshctl auth login\` again`,
      );
    }
  };
  return { ...chosen, storeRoot };
}

/** The client stores the servers' URLs in its context, so it fails over and follows a planned move. */
export function clientOf(
  cli: CommandContext,
  options: ServerOptions,
  timeoutMs?: number,
): ServerClient {
  const { env } = cli.terminal;
  const context = contextOf(cli, options);
  const name = contextName(env, options.context) ?? "";
  const client = new ServerClient(context, (text) => cli.terminal.err(text), timeoutMs);
  client.fallbacks = context.advertised ?? [];
  client.onServers = (url, advertised) => {
    client.fallbacks = advertised;
    // A server that the mesh still lists is only down, and stays the context's choice.
    const own = serverUrlText(parseServerUrl(context.server));
    const hasMoved = serverUrlText(url) !== own && !advertised.includes(own);
    try {
      updateContext(contextsFile(env), name, {
        advertised,
        ...(hasMoved && { server: serverUrlText(url) }),
      });
    } catch (error) {
      if (codeOf(error) === undefined) throw error; // a read-only file must not fail the command
    }
  };
  return client;
}

export interface OutputOptions {
  readonly output: Format;
}
export const outputOption = () =>
  new Option("-o, --output <format>", `output format: ${alternatives(FORMATS)}`)
    .argParser(parseFormat)
    .default<Format>("table");

export interface FileOptions {
  readonly filename: readonly string[];
  readonly recursive?: true | undefined;
}
export const recursiveOption = () =>
  new Option("-R, --recursive", "also read the subdirectories of each directory");
export const filenameOption = () =>
  new Option(
    "-f, --filename <path>",
    "file or directory to read, or - for standard input; repeatable",
  )
    .argParser(collect)
    .default<readonly string[]>([]);

/** The parser of a repeatable option. */
export const collect = (text: string, before: readonly string[] = []): readonly string[] =>
  before.concat(text);

/** The parser of an option's value. It throws a usage error. */
export const parser =
  <T>(flag: string, type: ValueType<T>) =>
  (text: string): T => {
    const value = type.parse(text);
    if (value === undefined) throw usage(invalidValueText(flag, type, text));
    return value;
  };
