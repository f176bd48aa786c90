// Prints `meshctl status --gateways`: the listeners, the resources' conditions, and each problem.
import { isNormal } from "#agent/api/gateway-api/status.ts";
import {
  type GatewaysResponse,
  type ListenerRow,
  listenerRows,
} from "#agent/api/operator/gateway-view.ts";
import { formatList } from "#agent/base/format/list-format.ts";
import { EXIT_FAILED } from "#cli/base/failure.ts";
import type { CommandContext } from "#cli/client/command-context.ts";
import { statusText } from "#cli/output/gateway-api-status.ts";
import { type Format, print, tableLines } from "#cli/output/output.ts";

export async function printGateways(
  cli: CommandContext,
  format: Format,
  view: GatewaysResponse,
): Promise<void> {
  const { terminal } = cli;
  const listeners = listenerRows(view.gateways);
  if (listeners.some(({ state }) => state !== "ok")) cli.setExitCode(EXIT_FAILED);
  for (const text of view.missing) terminal.err(`warning: ${text}`);
  await print(terminal, format, view, () => ({
    columns: [
      "gateway",
      "host",
      "ready",
      "listener",
      "hostnames",
      "resource",
      "certificate",
      "routes",
      "state",
    ],
    rows: listeners.map(listenerCells),
    empty: "no Workload has `process: {agent: true}`",
  }));
  if (format !== "table") return;
  const rows = [...Map.groupBy(view.conditions, ({ resource }) => resource)].map(
    ([resource, conditions]) => [resource, statusText({ conditions })],
  );
  if (rows.length > 0)
    terminal.out([
      "",
      ...(await tableLines({ columns: ["resource", "conditions"], rows }, terminal.isColour)),
    ]);
  const problems = problemLines(view);
  if (problems.length > 0) terminal.out(["", ...problems]);
}

function listenerCells({ gateway, host, error, isReady, listener, state }: ListenerRow): string[] {
  const certificates = listener?.certificates.map(
    ({ source, notAfterMs }) =>
      `${source} until ${new Date(notAfterMs).toISOString().slice(0, 10)}`,
  );
  return [
    gateway,
    host,
    error === undefined && (isReady ? "yes" : "NO"),
    listener && `${listener.protocol} ${listener.port}`,
    formatList(listener?.hostnames ?? [], 2),
    listener?.resource,
    formatList(certificates ?? [], 2),
    formatList(listener?.routes ?? [], 2),
    state,
  ].map((cell) => cell || "-");
}

const problemLines = ({ gateways, conditions }: GatewaysResponse): string[] => [
  ...gateways.flatMap(({ gateway, host = "no host", error, problems, listeners }) => {
    if (error !== undefined) return `Workload ${gateway} on ${host}: ${error}`;
    const parts = [
      { name: `Workload ${gateway}`, problems },
      ...listeners.map((listener) => ({
        ...listener,
        name: `${listener.resource} port ${listener.port}`,
      })),
    ];
    return parts.flatMap((part) =>
      part.problems.map(
        ({ message, hint }) => `${part.name} on ${host}: ${message}; next: ${hint}`,
      ),
    );
  }),
  ...conditions
    .filter((condition) => !isNormal(condition))
    .map(({ resource, reason, message }) => `${resource}: ${message || reason}`),
];
