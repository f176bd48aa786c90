// Implements `meshctl describe`: shows one resource with its current warnings and recent changes.

import type { Command } from "commander";
import type { GatewayApiStatus } from "#agent/api/gateway-api/status.ts";
import { kindOf, namespaceFor, typeOf } from "#agent/api/kinds.ts";
import type { LoggedRecord } from "#agent/api/operator/audit.ts";
import { titleOf } from "#agent/api/resource.ts";
import { DEFAULT_NAMESPACE } from "#agent/api/schema/constants.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { labelsText, summaryOf } from "#agent/api/summary.ts";
import type { Problem } from "#agent/base/result.ts";
import { CommandFailure, usage } from "#cli/base/failure.ts";
import { linesOf, paragraphs } from "#cli/base/safe-text.ts";
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  contextOption,
  type OptionsOf,
  outputOption,
} from "#cli/client/command-context.ts";
import { isServiceWord, parseKind, splitTarget } from "#cli/commands/kinds.ts";
import { examples } from "#cli/help/help.ts";
import { conditionTable, statusIn } from "#cli/output/gateway-api-status.ts";
import { print, tableLines, yamlText } from "#cli/output/output.ts";
import { describeService } from "./services.ts";

/** The server matches the audit log by substring, so its response also has similar names. */
const AUDIT_READ_MAX = 1_000;
const CHANGES_MAX = 10;

const defineDescribe = (program: Command) =>
  program
    .command("describe")
    .summary("show a resource with its warnings and recent changes")
    .description(
      "Shows a resource's metadata and spec, the server's current warnings about it, and its latest changes from the audit log. For a Gateway API resource, it shows the status conditions. For a service, it shows the endpoint count and the recent traffic. `meshctl get --help` lists the kinds.",
    )
    .argument("<kind>", "kind of the resource, or KIND/NAME")
    .argument("[name]", "name of the resource")
    .option("-n, --namespace <name>", "namespace of the resource", DEFAULT_NAMESPACE)
    .addOption(outputOption())
    .addOption(contextOption());
type DescribeOptions = OptionsOf<typeof defineDescribe>;

export const addDescribe: AddCommand = (program, cli) => {
  const command = defineDescribe(program).action((first, second, options) => {
    const [word, name] = splitTarget(first, second);
    if (name === undefined) {
      if (!isServiceWord(word)) parseKind(word);
      throw usage("the name is missing", `\`meshctl get ${word}\` lists the names`);
    }
    return isServiceWord(word)
      ? describeService(cli, name, options)
      : describeResource(cli, word, name, options);
  });
  examples(
    command,
    "meshctl describe workload reviews",
    "meshctl describe vs/reviews -n shop",
    "meshctl describe svc reviews",
  );
};

async function describeResource(
  cli: CommandContext,
  word: string,
  name: string,
  options: DescribeOptions,
): Promise<void> {
  const kind = parseKind(word);
  const namespace = namespaceFor(kind, name, options.namespace);
  const client = clientOf(cli, options);
  const listed = await client.v1.resources.$get({
    query: { kind: typeOf(kind).kind, namespace, name, status: "1" },
  });
  const resource = listed.resources.find((one) => kindOf(one) === kind);
  if (resource === undefined)
    throw new CommandFailure(
      `there is no ${kind} ${namespace}/${name}`,
      `\`meshctl get ${word}\` lists those of all namespaces`,
    );
  const title = titleOf(resource);
  const [{ problems }, { records }] = await Promise.all([
    client.v1.validate.$post({ json: { documents: [resource] } }),
    client.v1.audit.$get({ query: { limit: AUDIT_READ_MAX, text: title } }),
  ]);
  const changes = records.filter(({ action }) => `${action} `.includes(` ${title} `));
  const status = statusIn(listed, resource);
  const description = { resource, status, problems, changes: changes.slice(0, CHANGES_MAX) };
  const { terminal } = cli;
  if (options.output === "table") terminal.out(await descriptionLines(description));
  else await print(terminal, options.output, description);
}

const metadataTable = (resource: ResourceDocument) => {
  const { name, namespace, labels, annotations, creationTimestamp } = resource.metadata;
  const rows = [
    ["name", name],
    ["namespace", namespace],
    ["kind", `${resource.kind} (${resource.apiVersion})`],
    ["labels", labelsText(labels)],
    ["annotations", labelsText(annotations)],
    ["created", creationTimestamp ?? "-"],
    ["summary", summaryOf(resource)],
  ];
  return { columns: [], rows, empty: "" };
};

async function descriptionLines(description: {
  readonly resource: ResourceDocument;
  readonly status: GatewayApiStatus | undefined;
  readonly problems: readonly Problem[];
  readonly changes: readonly LoggedRecord[];
}): Promise<string[]> {
  const { resource, status, problems, changes } = description;
  const { problemText } = await import("#agent/api/problem-text.ts");
  const rows = changes.map(({ time, version, user, action, changes: fields = [] }) => [
    time.slice(0, 19),
    String(version),
    user,
    [action.split(" ")[0], ...fields.map(({ path }) => path)].join(" "),
  ]);
  const columns = ["time", "version", "operator", "change"];
  const sections = Object.entries({
    Spec: linesOf(await yamlText(resource.spec)),
    ...(status && { Conditions: await tableLines(conditionTable(status), false) }),
    Warnings: problems.length > 0 ? problems.map(problemText) : ["none"],
    Changes: await tableLines({ columns, rows, empty: "none in the audit log" }, false),
  }).map(([heading, lines]) => [`${heading}:`, ...lines.map((line) => `  ${line}`)]);
  return paragraphs([await tableLines(metadataTable(resource), false), ...sections]);
}
