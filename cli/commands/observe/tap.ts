// Implements `meshctl tap` and `meshctl logs`: streams the calls of one service from all hosts.
// Calls go to standard output, and notes to standard error.

import { type Command, Option } from "commander";
import { duration } from "#agent/api/options/duration-type.ts";
import { wholeNumber } from "#agent/api/options/option-table.ts";
import { TAIL_MAX, TAP_RATE_MAX, type TapKind } from "#agent/api/session/taps.ts";
import { PHASES, phaseField } from "#agent/base/format/phases.ts";
import type { AccessRecord } from "#agent/contracts/logs/logged-call.ts";
import { shortIdentity } from "#agent/policy/authz/identity-parts.ts";
import { EXIT_FAILED, usage } from "#cli/base/failure.ts";
import { safeText } from "#cli/base/safe-text.ts";
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  contextOf,
  contextOption,
  type OptionsOf,
  parser,
} from "#cli/client/command-context.ts";
import { TapRounds } from "#cli/client/tap-rounds.ts";
import { examples } from "#cli/help/help.ts";
import { jsonText } from "#cli/output/output.ts";

type TapOptions = OptionsOf<typeof withFilters> & {
  readonly follow?: true;
  readonly tail?: number;
};

const POLL_MS = 500;
const NEEDS = "It needs the role tap:NAMESPACE or admin, and is recorded in the audit log.";

export const addTap: AddCommand = (program, cli) => {
  const command = withFilters(program.command("tap"))
    .summary("stream a service's requests from all hosts")
    .description(
      `Prints each request or connection when it ends: time, host, both identities, method, path without query, status and duration. The duration is split into queue, connect, plugins, network, app, retry and transfer. The network phase needs --callers or --outbound. It works without an access log. ${NEEDS}`,
    )
    .action((target, options) => tap(cli, "tap", target, { ...options, follow: true }));
  examples(
    command,
    "meshctl tap reviews",
    "meshctl tap reviews --status 5xx --from productpage",
    "meshctl tap reviews --callers --failed -o json --count 10",
  );
};

export const addLogs: AddCommand = (program, cli) => {
  const command = withFilters(program.command("logs"))
    .summary("show a service's access log from all hosts")
    .description(
      `Prints the latest access log entries of a service, without query strings. Without -f, it exits with 1 if a host's entries are missing. ${NEEDS}`,
    )
    .option("-f, --follow", "keep printing new entries")
    .option(
      "--tail <count>",
      `number of earlier entries from each host, up to ${TAIL_MAX}`,
      parser("--tail", wholeNumber(0, TAIL_MAX)),
      20,
    )
    .action((target, options) => tap(cli, "logs", target, options));
  examples(command, "meshctl logs reviews", "meshctl logs reviews -f --min-duration 500ms -o json");
};

const withFilters = (command: Command) =>
  command
    .addOption(contextOption())
    .argument("<service>", "name of a service or a workload")
    .addOption(
      new Option(
        "--outbound",
        "show the requests that the service sends, instead of those that it receives",
      ).conflicts("callers"),
    )
    .option(
      "--callers",
      "show requests as the clients' agents see them, including those that never arrive",
    )
    .option("--status <codes>", "show only these status codes, such as 503 or 4xx,5xx", statuses)
    .option(
      "--failed",
      "show only requests with a status of 400 or higher, a response flag or a gRPC error",
    )
    .option(
      "--min-duration <duration>",
      "show only requests that took at least this long, such as 250ms",
      parser("--min-duration", duration("1ms")),
    )
    .option(
      "--from <client>",
      "show only requests from this workload, service, SPIFFE ID or host, or `plaintext`",
    )
    .option("--method <method>", "show only requests with this method", (text) =>
      text.toUpperCase(),
    )
    .option("--path <prefix>", "show only requests whose path has this prefix")
    .option(
      "--rate <count>",
      `maximum number of requests per second from each host, up to ${TAP_RATE_MAX}`,
      parser("--rate", wholeNumber(1, TAP_RATE_MAX)),
      100,
    )
    .option(
      "--count <count>",
      "exit after this many requests",
      parser("--count", wholeNumber(1, 2 ** 31)),
    )
    .option(
      "--for <duration>",
      "exit after this time, such as 30s",
      parser("--for", duration("1ms")),
    )
    .addOption(
      new Option("-o, --output <format>", "output format, one request per line")
        .choices(["text", "json"])
        .default("text"),
    );

function statuses(text: string, before: readonly string[] = []): string[] {
  const codes = text.toLowerCase().split(",");
  if (codes.every((code) => /^[1-5](?:[0-9]{2}|xx)$/.test(code))) return [...before, ...codes];
  throw usage(`${JSON.stringify(text)} must be statuses such as 503 or 4xx,5xx`);
}

async function tap(
  cli: CommandContext,
  kind: TapKind,
  target: string,
  options: TapOptions,
): Promise<void> {
  const { terminal } = cli;
  const { rate, tail = 0, from, method } = options;
  const rounds = new TapRounds(
    contextOf(cli, options),
    {
      kind,
      target,
      rate,
      tail,
      from,
      method,
      side: options.callers ? "callers" : options.outbound && "outbound",
      statuses: options.status,
      isFailed: options.failed,
      minDurationMs: options.minDuration,
      pathPrefix: options.path,
    },
    () => terminal.nowMs(),
  );
  const started = await rounds.start(clientOf(cli, options));
  for (const warning of started.warnings ?? []) terminal.err(`warning: ${warning}`);
  const calls = { inbound: "calls to", outbound: "calls from", callers: "callers' calls to" };
  terminal.err(`${calls[started.side]} ${started.target}; each appears when it ends`);
  await print(cli, rounds, options, started.trustDomain);
}

async function print(
  cli: CommandContext,
  rounds: TapRounds,
  options: TapOptions,
  trustDomain: string | undefined,
): Promise<void> {
  const { terminal } = cli;
  const asText = (call: AccessRecord): string => textOf(call, trustDomain);
  const lineOf = options.output === "json" ? jsonText : asText;
  const untilMs = terminal.nowMs() + (options.for ?? Number.POSITIVE_INFINITY);
  for (let left = options.count ?? Number.POSITIVE_INFINITY; ; await terminal.sleep(POLL_MS)) {
    const round = await rounds.next();
    for (const note of round.notes) terminal.err(note);
    const batch = round.calls.slice(0, left);
    for (const call of batch) terminal.out(lineOf(call));
    left -= batch.length;
    if (!options.follow && !round.isComplete) cli.setExitCode(EXIT_FAILED);
    if (!options.follow || left === 0 || terminal.isOutClosed || terminal.nowMs() >= untilMs)
      return;
  }
}

/**
 * Each value is sanitized to one word, so that a client or host cannot forge a column or inject
 * terminal escapes.
 */
function textOf(call: AccessRecord, trustDomain: string | undefined): string {
  const word = (...names: readonly string[]): string => {
    const value = names.map((name) => call[name]).find((one) => one !== undefined && one !== "");
    return safeText(`${value ?? "-"}`).replaceAll(/\s/g, "_");
  };
  const identity = (...names: readonly string[]): string =>
    shortIdentity(word(...names), trustDomain);
  const extras = Object.entries({
    flags: "response_flags",
    grpc: "grpc_status",
    decision: "decision_id",
  })
    .filter(([, name]) => word(name) !== "-")
    .map(([label, name]) => `${label}=${word(name)}`);
  const phases = PHASES.filter((phase) => call[phaseField(phase)]).map(
    (phase) => `${phase}=${word(phaseField(phase))}ms`,
  );
  return [
    ...[
      word("start_time"),
      word("host"),
      identity("downstream_peer_identity", "downstream_remote_address"),
    ],
    ...["->", identity("upstream_peer_identity", "upstream_host", "service")],
    ...[
      word("method", "protocol"),
      word("path"),
      word("response_code"),
      `${word("duration")}ms`,
      ...extras,
      ...phases,
    ],
  ].join(" ");
}
