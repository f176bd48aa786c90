// Implements `meshctl get`: lists stored resources.

import type { Command } from "commander";
import { kindOf, typeOf } from "#agent/api/kinds.ts";
import type { ListResponse } from "#agent/api/operator/operator-api.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { summaryOf } from "#agent/api/summary.ts";
import { CommandFailure, usage } from "#cli/base/failure.ts";
import { linesOf } from "#cli/base/safe-text.ts";
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  contextOption,
  type OptionsOf,
  outputOption,
} from "#cli/client/command-context.ts";
import {
  ENDPOINT_WORDS,
  isServiceWord,
  KINDS_TEXT,
  parseKind,
  splitTarget,
} from "#cli/commands/kinds.ts";
import { examples } from "#cli/help/help.ts";
import { statusIn, statusText, withStatus } from "#cli/output/gateway-api-status.ts";
import { print, yamlText } from "#cli/output/output.ts";
import { getEndpoints } from "./endpoints.ts";
import { getServices } from "./services.ts";

const defineGet = (program: Command) =>
  program
    .command("get")
    .summary("list resources")
    .description(
      `Lists stored resources. KIND is \`all\`, or a kind's name, plural or short name. Gateway API resources also show their status conditions. With \`services\` (svc), it lists the services that those resources and the discovery sources declare. With \`endpoints\` (ep), it lists the endpoints of all services or of one, each with its state and the reason. The kinds are: ${KINDS_TEXT}.`,
    )
    .argument("<kind>", "kind of the resources, KIND/NAME or `all`")
    .argument("[name]", "show only the resource with this name")
    .option("-n, --namespace <name>", "show only this namespace (default: all)")
    .addOption(outputOption())
    .addOption(contextOption());
type GetOptions = OptionsOf<typeof defineGet>;

export const addGet: AddCommand = (program, cli) => {
  const command = defineGet(program).action((kind, name, options) => get(cli, kind, name, options));
  examples(
    command,
    "meshctl get all",
    "meshctl get svc",
    "meshctl get endpoints reviews",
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
  const [word, name] = splitTarget(first, second);
  if (isServiceWord(word)) return getServices(cli, name, options);
  if (ENDPOINT_WORDS.includes(word.toLowerCase())) return getEndpoints(cli, name, options);
  if (word === "all" && name !== undefined) throw usage("give a KIND with a name");
  const only = word === "all" ? undefined : parseKind(word);
  const listed = await clientOf(cli, options).v1.resources.$get({
    query: { kind: only && typeOf(only).kind, namespace: options.namespace, name, status: "1" },
  });
  // Two API groups have a kind of the same name, and the server returns both.
  const resources = listed.resources.filter((doc) => only === undefined || kindOf(doc) === only);
  if (name !== undefined && resources.length === 0)
    throw new CommandFailure(
      `there is no ${word} ${name}${options.namespace ? ` in ${options.namespace}` : ""}`,
      "`meshctl get all` lists all resources",
    );
  const items = resources.map((doc) => withStatus(doc, statusIn(listed, doc)));
  // A single named resource is printed as is, and several in a form that `apply` accepts.
  if (options.output === "yaml") {
    const texts = await Promise.all(items.map((doc) => yamlText(doc)));
    if (texts.length > 0) cli.terminal.out(linesOf(texts.join("---\n")));
    return;
  }
  const value =
    name !== undefined && resources.length === 1
      ? items[0]
      : { apiVersion: "v1", kind: "List", items };
  await print(cli.terminal, options.output, value, () => tableOf(resources, listed));
}

/** The last column appears only if some resource has a status. */
function tableOf(resources: readonly ResourceDocument[], listed: ListResponse) {
  const statuses = resources.map((doc) => statusIn(listed, doc));
  const hasStatuses = statuses.some(Boolean);
  const last = (text: string): string[] => (hasStatuses ? [text] : []);
  return {
    columns: ["kind", "namespace", "name", "summary", ...last("status")],
    rows: resources.map((doc, i) => [
      doc.kind,
      doc.metadata.namespace,
      doc.metadata.name,
      summaryOf(doc),
      ...last(statuses[i] === undefined ? "-" : statusText(statuses[i])),
    ]),
    empty: "no resources",
  };
}
