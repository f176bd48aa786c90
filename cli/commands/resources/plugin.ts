// Implements `meshctl resource plugin test`: runs plug-ins against sample requests, without a server or an agent.

import { basename } from "node:path";
import { pathToFileURL } from "node:url";
import type { Command } from "commander";
import type { PluginTestReport, Sample } from "#agent/api/extensions/plugin-samples.ts";
import { typeOf } from "#agent/api/kinds.ts";
import type { Problem } from "#agent/base/result.ts";
import { CommandFailure, EXIT_FAILED, usage } from "#cli/base/failure.ts";
import { readInput } from "#cli/base/input-files.ts";
import type { Terminal } from "#cli/base/terminal.ts";
import {
  type AddCommand,
  type CommandContext,
  collect,
  type OptionsOf,
  outputOption,
} from "#cli/client/command-context.ts";
import { type FromFiles, printProblems, readFiles } from "#cli/commands/resource-files.ts";
import { examples } from "#cli/help/help.ts";
import { colours, print } from "#cli/output/output.ts";

const defineTest = (program: Command) =>
  program
    .command("plugin")
    .summary("run Lua and Wasm plug-ins on this machine")
    .description(
      "A plug-in runs your code on the HTTP requests of workloads. Install one with `meshctl apply`.",
    )
    .command("test")
    .summary("run a plug-in against sample requests")
    .description(
      "Runs a plug-in in the agent's sandbox, and shows its changes, replies, logs and cost. It needs neither root nor a server. Exits with 1 if the plug-in fails, or a sample gets an unexpected status.",
    )
    .argument("<file>", "a resource file, a .lua script or a .wasm module")
    .option(
      "--samples <file>",
      "sample requests and responses, in YAML; see /usr/share/doc/ironmesh/docs/tasks/plugins.md",
    )
    .option("--path <path>", "without --samples: path of the one GET request (default: /)")
    .option("-H, --header <name:value>", "without --samples: a request header; repeatable", collect)
    .option("--plugin-config <json>", "for a .wasm file: its pluginConfig")
    .option(
      "--plugin-dir <dir>",
      "directory with modules and pull secrets, as for `meshctl server`",
    )
    .addOption(outputOption());
type TestOptions = OptionsOf<typeof defineTest>;

export const addPlugin: AddCommand = (program, cli) => {
  const command = defineTest(program).action((file, options) => test(cli, file, options));
  examples(
    command,
    "meshctl resource plugin test api-key.yaml -H 'x-api-key: guess'",
    "meshctl resource plugin test auth.wasm --samples samples.yaml",
  );
};

async function test(cli: CommandContext, file: string, options: TestOptions): Promise<void> {
  const { terminal } = cli;
  const samples = await readSamples(options, terminal);
  if (options.pluginConfig !== undefined && !file.endsWith(".wasm"))
    throw usage("--plugin-config is for a .wasm file", "write pluginConfig in the resource");
  const read = /\.(?:lua|wasm)$/.test(file)
    ? await wrapCode(file, options, terminal)
    : await readFiles({ filename: [file] }, terminal);
  await printProblems(read.problems, terminal);
  if (read.problems.some(({ severity }) => severity === "error"))
    return cli.setExitCode(EXIT_FAILED);
  const tested = await cli.programs.testPlugins(read.resources, samples, options.pluginDir);
  if (!tested.ok) {
    await printProblems(tested.error.map(read.locate), terminal);
    return cli.setExitCode(EXIT_FAILED);
  }
  const { results, costs } = tested.value;
  if (costs.length === 0)
    throw new CommandFailure(
      `${file} has no plug-in in Lua or Wasm`,
      "name a file with a TrafficExtension, a WasmPlugin or an EnvoyFilter",
    );
  if (results.some(({ failures }) => failures.length > 0)) cli.setExitCode(EXIT_FAILED);
  if (options.output === "table") await printResults(results, terminal);
  await print(terminal, options.output, tested.value, () => ({
    columns: ["PLUG-IN", "CPU PER REQUEST", "REQUESTS", "CPU TO START", "MEMORY"],
    rows: costs.map((cost) => [
      cost.plugin,
      `${cost.requestCpuUs.toFixed(1)} us`,
      `${cost.requests}`,
      `${cost.startCpuMs.toFixed(1)} ms`,
      `${Math.ceil(cost.memoryBytes / 1_024)} KiB`,
    ]),
  }));
}

async function printResults(
  results: PluginTestReport["results"],
  terminal: Terminal,
): Promise<void> {
  const { bold, red, green } = await colours(terminal.isColour);
  const change = (label: string) => (line: string) =>
    `  ${label} ${(line.startsWith("+") ? green : red)(line)}`;
  for (const { request, status, repliedBy = "the app", ...result } of results) {
    const lines = [
      ...result.requestChanges.map(change("request ")),
      ...result.responseChanges.map(change("response")),
      ...result.events.map((line) => `  ${line}`),
      ...result.failures.map((line) => red(`  FAILED: ${line}`)),
    ];
    terminal.out([
      bold(`${request}: ${status} from ${repliedBy}`),
      ...(lines.length > 0 ? lines : ["  no changes"]),
      "",
    ]);
  }
}

/** Wraps a script or a module in a TrafficExtension. */
async function wrapCode(
  file: string,
  { pluginConfig = "{}" }: TestOptions,
  terminal: Terminal,
): Promise<Omit<FromFiles, "skippedDirectories">> {
  const { checkResource } = await import("#agent/api/parse-resource.ts");
  const spec = file.endsWith(".lua")
    ? { lua: { inlineCode: await readInput(file, terminal) } }
    : {
        wasm: {
          url: pathToFileURL(file).href,
          pluginConfig: await parseYaml(pluginConfig, "--plugin-config"),
        },
      };
  const name = basename(file)
    .toLowerCase()
    .slice(-63)
    .match(/[a-z0-9]+/g)
    ?.join("-");
  const { resource, problems } = checkResource(
    { ...typeOf("TrafficExtension"), metadata: { name }, spec },
    file,
  );
  const locate = ({ reason, severity }: Problem): Problem => ({ path: file, reason, severity });
  return { resources: resource === undefined ? [] : [resource], problems, locate };
}

const ISSUES_LISTED_MAX = 20;

async function readSamples(
  { samples: file, path, header }: TestOptions,
  terminal: Terminal,
): Promise<readonly Sample[]> {
  if (file !== undefined && (path ?? header) !== undefined)
    throw usage("--path and --header cannot be combined with --samples", "write them in the file");
  const headers = new Map<string, string[]>();
  for (const line of header ?? []) {
    const [, name, value = ""] = /^([^:]+):\s*(.*)$/.exec(line) ?? [];
    if (name === undefined) throw usage(`--header ${line} has no name`, "write 'NAME: VALUE'");
    headers.set(name, [...(headers.get(name) ?? []), value]);
  }
  const written =
    file === undefined
      ? [{ request: { path, headers: Object.fromEntries(headers) } }]
      : await parseYaml(await readInput(file, terminal), file);
  const { samplesSchema } = await import("#agent/api/extensions/plugin-samples.ts");
  const { issuesText, parseWithFirstIssues } = await import("#agent/api/schema/first-issues.ts");
  const parsed = parseWithFirstIssues(samplesSchema, written, ISSUES_LISTED_MAX);
  if (parsed.issues.length === 0) return parsed.value;
  const { pathText } = await import("#agent/api/parse-resource.ts");
  const reasons = issuesText(
    parsed,
    ({ path, message }) => `${pathText(["samples", ...path])}: ${message}`,
  );
  throw usage(
    `${file ?? "--header"}: ${reasons}`,
    "/usr/share/doc/ironmesh/docs/tasks/plugins.md shows the format",
  );
}

async function parseYaml(text: string, origin: string): Promise<unknown> {
  const { readOneYaml } = await import("#agent/api/yaml/documents.ts");
  const read = readOneYaml({ location: origin, text });
  if (read.ok) return read.value.value;
  throw usage(`${origin} is malformed: ${read.error}`);
}
