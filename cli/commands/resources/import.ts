// Implements `meshctl resource import`: translates Consul's config entries or Istio's EnvoyFilters
// into resources, and lists the losses.

import { type Command, Option } from "commander";
import { PROBLEMS_MAX } from "#agent/api/input-limits.ts";
import { EXIT_FAILED, usage } from "#cli/base/failure.ts";
import { readInputFiles } from "#cli/base/input-files.ts";
import { linesOf } from "#cli/base/safe-text.ts";
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  contextOption,
  filenameOption,
  type OptionsOf,
  recursiveOption,
} from "#cli/client/command-context.ts";
import { FileListing } from "#cli/commands/file-listing.ts";
import { printProblems } from "#cli/commands/resource-files.ts";
import { examples } from "#cli/help/help.ts";
import type { ConsulInput } from "#cli/import/consul/input.ts";
import { changesTraffic, inOrder, type Loss } from "#cli/import/losses.ts";
import { jsonText } from "#cli/output/output.ts";

type Rename = readonly [old: string, name: string];

const LABEL = /^[a-z0-9](?:[-a-z0-9]{0,61}[a-z0-9])?$/;

const acceptLossesOption = () =>
  new Option("--accept-losses", "exit with 0 even if untranslated fields affect traffic");
const formatOption = () =>
  new Option(
    "-o, --output <format>",
    "output format, where JSON also lists the untranslated fields",
  )
    .choices(["yaml", "json"])
    .default("yaml");

const defineEnvoyFilter = (parent: Command) =>
  parent
    .command("envoyfilter")
    .summary("translate Istio's EnvoyFilters")
    .description(
      "Translates EnvoyFilters into resources, and lists each field that it cannot translate. Give all related files at once. Many patches change Workloads, VirtualServices or the MeshConfig: --server reads those from your mesh. It changes nothing. Exits with 1 if an untranslated field affects traffic.",
    )
    .argument("[files...]", "files or directories to read, like -f")
    .option("--server", "read the mesh's resources too, and print only new and changed ones")
    .option("-n, --namespace <name>", "namespace of the documents that have none", namespaceOf)
    .addOption(acceptLossesOption())
    .addOption(formatOption())
    .addOption(filenameOption())
    .addOption(recursiveOption())
    .addOption(contextOption());

const defineConsul = (parent: Command) =>
  parent
    .command("consul")
    .summary("translate Consul's config entries and intentions")
    .description(
      "Translates Consul's config entries and intentions into resources, and lists each field that it cannot translate. It reads HCL and JSON files with -f, and otherwise a running Consul. CONSUL_HTTP_ADDR, CONSUL_HTTP_TOKEN and Consul's other variables select that. It changes nothing. Exits with 1 if an untranslated field affects traffic.",
    )
    .addOption(
      new Option(
        "--default-policy <verdict>",
        "with -f, required: Consul's policy for requests that match no intention",
      ).choices(["allow", "deny"]),
    )
    .option("-n, --namespace <name>", "namespace of the resources", namespaceOf, "default")
    .addOption(
      new Option(
        "--scope <scope>",
        "scope of the default policy, either the whole namespace or only the known services",
      )
        .choices(["namespace", "services"])
        .default("namespace"),
    )
    .option("--rename <old=new>", "rename a service; repeatable", renameOf)
    .option("--datacenter <name>", "datacenter to import (default: that of the Consul agent)")
    .option("--server", "compare the result with the config server's Workloads and resources")
    .addOption(acceptLossesOption())
    .addOption(formatOption())
    .addOption(filenameOption())
    .addOption(contextOption());
type CommandOptions = OptionsOf<typeof defineConsul>;

export const addImport: AddCommand = (program, cli) => {
  const parent = program
    .command("import")
    .summary("translate another mesh's configuration into resources");
  const command = defineConsul(parent).action((given) => importConsul(cli, given));
  examples(
    command,
    "meshctl resource import consul --server > from-consul.yaml",
    "meshctl resource import consul -f config-entries/ --default-policy deny > from-consul.yaml",
    "meshctl resource import consul -o json | jq .losses",
  );
  examples(
    defineEnvoyFilter(parent).action((files, given) => importEnvoyFilters(cli, files, given)),
    "meshctl resource import envoyfilter --server filters/ > imported.yaml",
    "meshctl resource import envoyfilter -n istio-system filter.yaml gateway.yaml",
  );
};

async function importEnvoyFilters(
  cli: CommandContext,
  files: readonly string[],
  given: OptionsOf<typeof defineEnvoyFilter>,
): Promise<void> {
  const { terminal } = cli;
  const listing = new FileListing([...files, ...given.filename], given.recursive === true);
  await printProblems(listing.warnings, terminal);
  if (listing.files.length === 0)
    throw usage("the file is missing", "give files, directories, or - for standard input");
  const input = await readInputFiles(listing.files, terminal);
  const { translateEnvoyFilters } = await import("#cli/import/envoy/translate.ts");
  const { commentedYaml } = await import("#cli/import/write.ts");
  const { documents, losses, patchCount } = await translateEnvoyFilters(
    input,
    cli.programs.checkScripts,
    { namespace: given.namespace, stored: await readStored(cli, given) },
  );
  terminal.out(
    linesOf(
      given.output === "json"
        ? jsonText({ apiVersion: "v1", kind: "List", items: documents, losses }, 2)
        : commentedYaml(["Written by `meshctl resource import envoyfilter`."], documents, losses),
    ),
  );
  await reportLosses(
    cli,
    `patches read: ${patchCount}, documents written: ${documents.length}`,
    losses,
    given.acceptLosses,
  );
}

const readStored = async (cli: CommandContext, given: Pick<CommandOptions, "server" | "context">) =>
  given.server && (await clientOf(cli, given).v1.resources.$get({ query: {} })).resources;

function namespaceOf(text: string): string {
  if (!LABEL.test(text)) throw usage("--namespace must be a DNS label in lower case");
  return text;
}

function renameOf(text: string, before: readonly Rename[] = []): readonly Rename[] {
  const [, old, name = ""] = /^(.+)=([^=]*)$/.exec(text) ?? [];
  if (old === undefined || !LABEL.test(name))
    throw usage("--rename must be OLD=NEW, where NEW is a DNS label in lower case");
  return [...before, [old, name]];
}

async function importConsul(cli: CommandContext, given: CommandOptions): Promise<void> {
  const { terminal } = cli;
  const input = await readInput(cli, given);
  const [{ translate }, { compareMesh }, { yamlOf }] = await Promise.all([
    import("#cli/import/translate.ts"),
    import("#cli/import/compare-mesh.ts"),
    import("#cli/import/write.ts"),
  ]);
  const translated = translate(input, { ...given, renames: new Map(given.rename) });
  const stored = await readStored(cli, given);
  const compared = stored === undefined ? [] : compareMesh(translated, stored, given.namespace);
  const losses = inOrder([...translated.losses, ...compared]);
  const { resources, services } = translated;
  terminal.out(
    linesOf(
      given.output === "json"
        ? jsonText({ apiVersion: "v1", kind: "List", items: resources, services, losses }, 2)
        : yamlOf({ resources, services, losses }, input.defaultVerdict),
    ),
  );
  await reportLosses(
    cli,
    `entries read: ${input.entries.length}, resources written: ${resources.length}`,
    losses,
    given.acceptLosses,
  );
}

async function reportLosses(
  cli: CommandContext,
  counts: string,
  losses: readonly Loss[],
  areAccepted = false,
): Promise<void> {
  const { terminal } = cli;
  const { lossLines } = await import("#cli/import/write.ts");
  for (const line of losses.slice(0, PROBLEMS_MAX).flatMap(lossLines)) terminal.err(line);
  if (losses.length > PROBLEMS_MAX)
    terminal.err(`${losses.length - PROBLEMS_MAX} more losses are listed only in the result`);
  const serious = losses.filter(changesTraffic).length;
  const steps = losses.filter(({ effect }) => effect === "todo").length;
  terminal.err(
    `${counts}, losses that change traffic: ${serious}, steps that remain: ${steps}, notes: ${losses.length - serious - steps}`,
  );
  if (steps > 0) terminal.err("complete each `todo` step before you apply the result");
  if (serious === 0 || areAccepted) return;
  terminal.err("review the losses before you apply the result; --accept-losses exits with 0");
  cli.setExitCode(EXIT_FAILED);
}

async function readInput(
  { terminal }: CommandContext,
  given: CommandOptions,
): Promise<ConsulInput> {
  const { env } = terminal;
  const { filename, datacenter, defaultPolicy: defaultVerdict } = given;
  if (filename.length === 0) {
    const { readConsul } = await import("#cli/import/read-consul.ts");
    return readConsul({ env, datacenter, defaultVerdict });
  }
  if (defaultVerdict === undefined)
    throw usage(
      "config entries do not hold Consul's default policy for intentions",
      "give --default-policy allow or deny: it is default_intention_policy, else acl.default_policy, and allow without ACLs",
    );
  const { readEntryFiles } = await import("#cli/import/consul/input.ts");
  const read = await readEntryFiles(filename, terminal, defaultVerdict);
  const { CONSUL_NAMESPACE: namespace, CONSUL_PARTITION: partition } = env;
  return { ...read, defaultVerdict, datacenter, namespace, partition };
}
