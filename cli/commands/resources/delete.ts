// Implements `meshctl delete`: removes resources by name or by file.
import { namespaceFor, typeOf } from "../../../agent/api/kinds.ts";
import { titleOf } from "../../../agent/api/resource.ts";
import { DEFAULT_NAMESPACE } from "../../../agent/api/schema/constants.ts";
import type { ResourceDocument } from "../../../agent/api/schema/document.ts";
import { usage } from "../../base/failure.ts";
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  type FileOptions,
  type ServerOptions,
  withFiles,
  withServer,
} from "../../client/command-context.ts";
import { Refusal } from "../../client/server-client.ts";
import { examples } from "../../help/help.ts";
import { parseKind, splitTarget } from "../kinds.ts";
import { readValidFiles } from "../resource-files.ts";

interface DeleteOptions extends FileOptions, ServerOptions {
  readonly namespace: string;
  readonly ignoreNotFound?: true;
  readonly force?: true;
}
type Target = Omit<ResourceDocument, "spec">;

export const addDelete: AddCommand = (program, cli) => {
  const command = program
    .command("delete")
    .summary("delete resources")
    .description("Deletes one resource by kind and name, or all resources in the given files.")
    .argument("[kind]", "kind of the resource, or KIND/NAME")
    .argument("[name]", "name of the resource")
    .option("-n, --namespace <name>", "namespace of the resource", DEFAULT_NAMESPACE)
    .option("--ignore-not-found", "succeed even if a resource does not exist")
    .option("--force", "delete it even if a writer's resource would then exceed its role")
    .action((kind: string | undefined, name: string | undefined, options: DeleteOptions) =>
      remove(cli, kind, name, options),
    );
  withServer(withFiles(command));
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
  for (const target of targets) {
    try {
      await client.delete(target, options.force === true);
      cli.terminal.out(`${titleOf(target)} deleted`);
    } catch (error) {
      const isGone = error instanceof Refusal && error.code === "not_found";
      if (!isGone || options.ignoreNotFound !== true) throw error;
      cli.terminal.out(`${titleOf(target)} was not there`);
    }
  }
}

async function targetsOf(
  { terminal }: CommandContext,
  first: string | undefined,
  second: string | undefined,
  options: DeleteOptions,
): Promise<readonly Target[]> {
  if (first === undefined) {
    if (options.filename.length === 0) throw usage("which resource?", "give KIND NAME, or -f FILE");
    return (await readValidFiles(options.filename, terminal)).resources;
  }
  if (options.filename.length > 0) throw usage("give KIND NAME or -f FILE, not both");
  const [word, name] = splitTarget(first, second);
  const kind = parseKind(word);
  if (name === undefined)
    throw usage(`which ${kind}?`, `give its name; \`meshctl get ${first}\` lists them`);
  return [
    { ...typeOf(kind), metadata: { name, namespace: namespaceFor(kind, name, options.namespace) } },
  ];
}
