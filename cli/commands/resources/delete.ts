// Implements `meshctl delete`: removes resources by name or by file.
import type { Command } from "commander";
import { namespaceFor, typeOf } from "#agent/api/kinds.ts";
import { refOf, titleOf } from "#agent/api/resource.ts";
import { DEFAULT_NAMESPACE } from "#agent/api/schema/constants.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { usage } from "#cli/base/failure.ts";
import { type Change, runChange } from "#cli/change/change-flow.ts";
import { withChangeOptions } from "#cli/change/change-options.ts";
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  filenameOption,
  type OptionsOf,
  recursiveOption,
} from "#cli/client/command-context.ts";
import { parseKind, splitTarget } from "#cli/commands/kinds.ts";
import { readValidFiles } from "#cli/commands/resource-files.ts";
import { examples } from "#cli/help/help.ts";

type Target = Omit<ResourceDocument, "spec">;

const defineDelete = (program: Command) =>
  withChangeOptions(program.command("delete"))
    .summary("delete resources")
    .description(
      "Deletes one resource by kind and name, or all resources in the given files atomically. A deletion that breaks live calls or weakens security needs confirmation: at the prompt, or with --confirm or --yes.",
    )
    .argument("[kind]", "kind of the resource, or KIND/NAME")
    .argument("[name]", "name of the resource")
    .option("-n, --namespace <name>", "namespace of the resource", DEFAULT_NAMESPACE)
    .option("--ignore-not-found", "succeed even if a resource does not exist")
    .addOption(filenameOption())
    .addOption(recursiveOption());
type DeleteOptions = OptionsOf<typeof defineDelete>;

export const addDelete: AddCommand = (program, cli) => {
  const command = defineDelete(program).action((kind, name, options) =>
    remove(cli, kind, name, options),
  );
  examples(command, "meshctl delete vs reviews", "meshctl delete -f canary.yaml");
};

async function remove(
  cli: CommandContext,
  kind: string | undefined,
  name: string | undefined,
  options: DeleteOptions,
): Promise<void> {
  const targets = await targetsOf(cli, kind, name, options);
  const client = clientOf(cli, options);
  const keys = targets.map(({ apiVersion, kind, metadata: { namespace, name } }) => ({
    apiVersion,
    kind,
    namespace,
    name,
  }));
  const request = { documents: [], delete: keys, ignoresNotFound: options.ignoreNotFound };
  const change: Change = {
    send: (how) => client.v1.apply.$post({ json: request, query: how }),
    table: ({ results }) => {
      const deleted = new Set(results.map(({ ref }) => ref));
      const lines = targets.map(
        (one) => `${titleOf(one)} ${deleted.has(refOf(one)) ? "deleted" : "was not there"}`,
      );
      return { columns: [], rows: [], empty: lines };
    },
  };
  await runChange(cli.terminal, client, change, options);
}

async function targetsOf(
  { terminal }: CommandContext,
  first: string | undefined,
  second: string | undefined,
  options: DeleteOptions,
): Promise<readonly Target[]> {
  if (first === undefined) {
    if (options.filename.length === 0)
      throw usage("the resource is missing", "give KIND NAME, or -f FILE");
    return (await readValidFiles(options, terminal)).resources;
  }
  if (options.filename.length > 0) throw usage("give KIND NAME or -f FILE, not both");
  const [word, name] = splitTarget(first, second);
  const kind = parseKind(word);
  if (name === undefined)
    throw usage(
      `the name of the ${kind} is missing`,
      `give its name; \`meshctl get ${first}\` lists them`,
    );
  return [
    { ...typeOf(kind), metadata: { name, namespace: namespaceFor(kind, name, options.namespace) } },
  ];
}
