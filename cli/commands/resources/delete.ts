// Implements `meshctl delete`: removes resources by name or by file.
import { typeOf } from "../../../agent/api/kinds.ts";
import { titleOf } from "../../../agent/api/resource.ts";
import { DEFAULT_NAMESPACE } from "../../../agent/api/schema/constants.ts";
import type { ResourceDocument } from "../../../agent/api/schema/document.ts";
import { usage } from "../../base/failure.ts";
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  examples,
  type FileOptions,
  type ServerOptions,
  withFiles,
  withServer,
} from "../../client/command-context.ts";
import { Refusal } from "../../client/server-client.ts";
import { parseTarget } from "../kinds.ts";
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
    .summary("remove resources")
    .description("Removes one resource by KIND and NAME, or all that stand in files.")
    .argument("[kind]", "KIND or KIND/NAME")
    .argument("[name]")
    .option("-n, --namespace <name>", "its namespace", DEFAULT_NAMESPACE)
    .option("--ignore-not-found", "what is not there is as good as removed")
    .option("--force", "remove it although a writer's resource would then exceed its role")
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
  const { kind, name } = parseTarget(first, second);
  if (name === undefined) throw usage(`which ${kind}?`, "give its name; `meshctl get` lists them");
  return [{ ...typeOf(kind), metadata: { name, namespace: options.namespace } }];
}
