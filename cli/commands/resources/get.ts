// Implements `meshctl get`: lists stored resources.
import { KINDS, type Kind, kindOf, typeOf } from "../../../agent/api/kinds.ts";
import type { ResourceDocument } from "../../../agent/api/schema/document.ts";
import { summaryOf } from "../../../agent/api/summary.ts";
import { CommandFailure, usage } from "../../base/failure.ts";
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  examples,
  type OutputOptions,
  type ServerOptions,
  withOutput,
  withServer,
} from "../../client/command-context.ts";
import type { ResourceFilter } from "../../client/server-client.ts";
import { print, yamlText } from "../../output/output.ts";
import { parseTarget } from "../kinds.ts";

interface GetOptions extends OutputOptions, ServerOptions {
  readonly namespace?: string;
}

export const addGet: AddCommand = (program, cli) => {
  const command = program
    .command("get")
    .summary("show resources as they are stored")
    .description(
      "Shows resources. KIND is `all`, a kind, its plural or short form: " +
        `${Object.entries(KINDS)
          .map(
            ([
              kind,
              {
                shortNames: [short],
              },
            ]) => (short === undefined ? kind : `${kind} (${short})`),
          )
          .join(", ")}.`,
    )
    .argument("<kind>", "KIND, KIND/NAME or all")
    .argument("[name]", "only the one of that name")
    .option("-n, --namespace <name>", "only of this namespace (default: all)")
    .action((kind: string, name: string | undefined, options: GetOptions) =>
      get(cli, kind, name, options),
    );
  withServer(withOutput(command));
  examples(
    command,
    "meshctl get all",
    "meshctl get vs",
    "meshctl get virtualservice reviews -o yaml > reviews.yaml",
  );
};

async function get(
  cli: CommandContext,
  first: string,
  second: string | undefined,
  options: GetOptions,
): Promise<void> {
  const { only, ...filter } = filterOf(first, second, options);
  const { resources: found } = await clientOf(cli, options).list(filter);
  const resources = found.filter((doc) => only === undefined || kindOf(doc) === only);
  const { name } = filter;
  if (name !== undefined && resources.length === 0)
    throw new CommandFailure(
      `there is no ${first.split("/")[0]} ${name}${options.namespace ? ` in ${options.namespace}` : ""}`,
      "`meshctl get all` shows what there is",
    );
  // A single named resource is printed as is, and several in a form that `apply` accepts.
  if (options.output === "yaml") {
    const texts = await Promise.all(resources.map((doc) => yamlText(doc)));
    if (texts.length > 0) cli.terminal.out(texts.join("---\n").trimEnd());
    return;
  }
  const value =
    name !== undefined && resources.length === 1
      ? resources[0]
      : { apiVersion: "v1", kind: "List", items: resources };
  await print(cli.terminal, options.output, value, () => tableOf(resources));
}

function filterOf(
  first: string,
  second: string | undefined,
  { namespace }: GetOptions,
): ResourceFilter & { readonly only?: Kind } {
  const where = namespace === undefined ? {} : { namespace };
  if (first === "all") {
    if (second !== undefined) throw usage("give a KIND with a name");
    return where;
  }
  const { kind, name } = parseTarget(first, second);
  // Two API groups have a kind of the same name, and the server returns both.
  const wanted = { kind: typeOf(kind).kind, only: kind };
  return { ...wanted, ...where, ...(name === undefined ? {} : { name }) };
}

const tableOf = (resources: readonly ResourceDocument[]) => ({
  columns: ["kind", "namespace", "name", "what"],
  rows: resources.map((doc) => [
    doc.kind,
    doc.metadata.namespace,
    doc.metadata.name,
    summaryOf(doc),
  ]),
  empty: "no resources",
});
