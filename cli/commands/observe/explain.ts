// Implements `meshctl explain`: shows why a recorded call was denied, or whether a hypothetical
// call would be allowed.

import { type Command, Option } from "commander";
import type { DecisionResponse, ExplainResponse } from "#agent/api/messages/decision.ts";
import { claimFields, readClaim, readHeader } from "#agent/api/operator/explain-parts.ts";
import { wholeNumber } from "#agent/api/options/option-table.ts";
import { hostTag, tagOf } from "#agent/api/session/decisions.ts";
import type { ExplainQuery } from "#agent/api/session/explain.ts";
import { CommandFailure, usage } from "#cli/base/failure.ts";
import type { AdminClient } from "#cli/client/admin-client.ts";
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  contextOption,
  type OptionsOf,
  outputOption,
  parser,
} from "#cli/client/command-context.ts";
import { adminOf, adminOption, agentOption, usesAgent } from "#cli/client/local-agent.ts";
import { examples } from "#cli/help/help.ts";
import { decisionLines, explainResponseLines } from "#cli/output/explain-text.ts";
import { colours, print } from "#cli/output/output.ts";

const EXIT = { explained: 0, denied: 1, failed: 2 };

type Pairs = readonly (readonly [name: string, value: string])[];

const defineExplain = (program: Command) =>
  program
    .command("explain")
    .argument(
      "[id]",
      "decision id, from a response's x-ironmesh-decision header or from an agent's log",
    )
    .summary("explain why a request is denied, and how to allow it")
    .description(
      "With an id, explains a recorded denial; this needs the tap role in the destination's namespace. With --from and --to, evaluates a hypothetical request against the policies. The output shows the first failing clause of each rule. On a meshed host without a context, it queries the local agent, which knows only its own denials and workloads. Exits with 1 if the hypothetical request is denied. Exits with 2 if the command fails, or the proxy would reject the request as invalid.",
    )
    .option(
      "--from <client>",
      "client: a workload, NAMESPACE/NAME, service, SPIFFE ID, host or `plaintext`",
    )
    .option("--to <destination>", "destination: a service, workload, NAMESPACE/NAME or SPIFFE ID")
    .option(
      "--port <n>",
      "port of the service (default: its only port, or its HTTP port)",
      parser("--port", wholeNumber(1, 65_535)),
    )
    .option("--method <method>", "method of the request (default: GET)")
    .option("--path <path>", "path and query, as the client sends them (default: /)")
    .option("--host <authority>", "value of the Host header (default: the service's name)")
    .addOption(
      new Option(
        "--header <name=value>",
        "request header; repeatable; avoid real credentials, because other users can read arguments",
      )
        .argParser(addHeader)
        .default([]),
    )
    .addOption(
      new Option(
        "--claim <name=value>",
        "claim of the end user's JWT, such as sub=alice or [a][b]=value; repeat it for a list",
      )
        .argParser(addClaim)
        .default([]),
    )
    .option(
      "--address <ip>",
      "source address of the connection (default: the address of the client's host)",
    )
    .option("--sni <name>", "server name in the TLS ClientHello, if the app terminates TLS")
    .option("--tcp", "evaluate a TCP connection instead of an HTTP request")
    .addOption(agentOption())
    .addOption(adminOption())
    .addOption(outputOption())
    .addOption(contextOption());
type ExplainOptions = OptionsOf<typeof defineExplain>;

export const addExplain: AddCommand = (program, cli) => {
  const command = defineExplain(program).action((id, options) => {
    cli.setExitCode(EXIT.failed); // for any error below
    return id === undefined ? explain(cli, options) : explainDecision(cli, id, options);
  });
  examples(
    command,
    "meshctl explain 3h7k2q-0a1b2-c",
    "meshctl explain --from productpage --to reviews --method POST --path /reviews/0",
    "meshctl explain --from plaintext --to shop/cart --port 8080",
    "meshctl explain --from ratings --to redis --tcp -o json",
  );
};

async function explain(cli: CommandContext, options: ExplainOptions): Promise<void> {
  const { terminal } = cli;
  const { from, to } = options;
  if (from === undefined || to === undefined)
    throw usage("give a decision id, or both --from CLIENT and --to DESTINATION");
  const response = await runQuery(cli, { ...queryOf(options), from, to }, options);
  const isDenied = response.results.some(({ explanation }) => explanation.verdict === "denied");
  if (options.output === "table")
    terminal.out(await explainResponseLines(response, await colours(terminal.isColour)));
  else await print(terminal, options.output, response);
  cli.setExitCode(isDenied ? EXIT.denied : EXIT.explained);
}

async function explainDecision(
  cli: CommandContext,
  id: string,
  options: ExplainOptions,
): Promise<void> {
  if (Object.values(queryOf(options)).some((value) => value !== undefined))
    throw usage(
      "an id cannot be combined with --from or --to, or with the options that describe a request",
      "to try other values, replace the id with --from CLIENT --to DESTINATION",
    );
  const { terminal } = cli;
  const response = usesAgent(cli, options)
    ? await localDecision(adminOf(cli, options), id)
    : await clientOf(cli, options).v1.decisions[":id"].$get({ param: { id } });
  if (options.output === "table") {
    const paint = await colours(terminal.isColour);
    terminal.out(await decisionLines(response, terminal.nowMs(), paint));
  } else await print(terminal, options.output, response);
  cli.setExitCode(EXIT.explained);
}

/**
 * The destination's host usually denies a request, and a host may not read another host's denials.
 * For such an id, this throws an error that names the host on which the command works.
 */
async function localDecision(agent: AdminClient, id: string): Promise<DecisionResponse> {
  const tag = tagOf(id);
  if (tag === undefined || tag === hostTag((await agent.status()).host)) return agent.decision(id);
  const host = (await agent.members()).members.find(({ name }) => hostTag(name) === tag)?.name;
  throw new CommandFailure(
    `${host === undefined ? "another host" : `host ${host}`} denied this request, so the local agent has no record of it`,
    `run \`meshctl explain ${id}\` as root on ${host ?? "the destination's host"}, or on a machine where you are logged in to the config server`,
  );
}

async function runQuery(
  cli: CommandContext,
  query: ExplainQuery,
  options: ExplainOptions,
): Promise<ExplainResponse> {
  if (!usesAgent(cli, options)) return clientOf(cli, options).v1.explain.$post({ json: query });
  const [{ explainQuery: evaluate }, { snapshotDirectory }] = await Promise.all([
    import("#agent/policy/explain/query.ts"),
    import("#agent/policy/explain/snapshot-directory.ts"),
  ]);
  const snapshot = await adminOf(cli, options).snapshot();
  const response = evaluate(snapshotDirectory(snapshot), query);
  if (response.ok) return response.value;
  throw new CommandFailure(response.error.message, response.error.hint);
}

function queryOf(options: ExplainOptions) {
  const { from, to, port, method, path, host, header, claim, address, sni, tcp } = options;
  const fields = [...header, ...claimFields(claim)];
  const headers = fields.length === 0 ? undefined : fields;
  return { from, to, port, method, path, host, headers, address, serverName: sni, isTcp: tcp };
}

function addHeader(text: string, before: Pairs): Pairs {
  const header = readHeader(text);
  if (header === undefined) throw usage(`--header ${JSON.stringify(text)}: write NAME=VALUE`);
  return [...before, header];
}

function addClaim(text: string, before: Pairs): Pairs {
  const claim = readClaim(text);
  if (claim === undefined) throw usage(`--claim ${JSON.stringify(text)}: write NAME=VALUE`);
  return [...before, claim];
}
