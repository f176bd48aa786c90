// Formats traffic figures as the tables of `meshctl edges`, `stat` and `top`.

import { Option } from "commander";
import { latencyText } from "#agent/api/operator/latency-text.ts";
import { partnerOfHost } from "#agent/api/security/federation.ts";
import type { BreakdownRow } from "#agent/api/session/breakdown.ts";
import type {
  Dimension,
  EdgeView,
  Figures,
  GraphView,
  Health,
  NodeView,
} from "#agent/api/session/edges.ts";
import { parseSeconds } from "#cli/commands/host-settings.ts";
import type { Colours, Table } from "./output.ts";

export const windowOption = (seconds: number) =>
  new Option("-w, --window <duration>", "time window of the figures, from 10s to 1h")
    .argParser((text) => parseSeconds("--window", text, "10s", "1h"))
    .default(seconds, `${seconds}s`);

/** Filters to edges with either end in the namespace. Without a namespace, returns everything. */
export function ofNamespace(graph: GraphView, namespace: string | undefined): GraphView {
  if (namespace === undefined) return graph;
  const inside = new Set(graph.nodes.filter((n) => n.namespace === namespace).map(({ id }) => id));
  const edges = graph.edges.filter((e) => inside.has(e.source) || inside.has(e.destination));
  const touched = new Set([...inside, ...edges.flatMap((e) => [e.source, e.destination])]);
  return { ...graph, edges, nodes: graph.nodes.filter(({ id }) => touched.has(id)) };
}

export function edgesTable(graph: GraphView, colours?: Colours): Table {
  const names = new Map(graph.nodes.map((node) => [node.id, nameOf(node)]));
  const outcomes = outcomeColumns(graph.edges);
  return {
    columns: ["from", "to", "protocol", "rate", ...outcomes.titles, "mtls", "problem"],
    rows: graph.edges.map((edge) => {
      const { figures } = edge;
      return [
        names.get(edge.source) ?? edge.source,
        names.get(edge.destination) ?? edge.destination,
        edge.protocol,
        rateText(figures, edge.protocol),
        ...outcomes.cells(figures),
        MTLS[edge.mtls],
        [edge.problem, figures.failedHandshakes && `failed handshakes: ${figures.failedHandshakes}`]
          .filter(Boolean)
          .join("; "),
      ];
    }),
    ...paintOf(colours, graph.edges),
    empty: NOTHING,
  };
}

export function statTable({ nodes, edges }: GraphView, colours?: Colours): Table {
  const inbound = Map.groupBy(edges, ({ destination }) => destination);
  const callers = (id: string): number =>
    new Set(inbound.get(id)?.map(({ source }) => source)).size;
  const called = nodes.filter(({ kind, id }) => kind === "service" || inbound.has(id));
  const outcomes = outcomeColumns(called);
  return {
    columns: [
      "service",
      "endpoints",
      "versions",
      "callers",
      "rate",
      ...outcomes.titles,
      "bytes out",
    ],
    rows: called.map((node) => {
      const { figures } = node;
      const isTcp = figures.requestsPerSecond === 0;
      return [
        nameOf(node),
        node.kind === "service" ? String(node.endpoints) : "-",
        node.versions.join(", ") || "-",
        String(callers(node.id)),
        rateText(figures, isTcp ? "tcp" : "http"),
        ...outcomes.cells(figures),
        isTcp && figures.sentBytesPerSecond > 0
          ? `${bytesText(figures.sentBytesPerSecond)}/s`
          : "-",
      ];
    }),
    ...paintOf(colours, called),
    empty:
      "no service is declared yet: apply a Workload (/usr/share/doc/ironmesh/docs/reference/resources/workload.md)",
  };
}

/** `rows` are of one dimension. */
export function breakdownTable(
  { nodes }: GraphView,
  by: Dimension,
  rows: readonly BreakdownRow[],
  colours?: Colours,
): Table {
  const names = new Map(nodes.map((node) => [node.id, nameOf(node)]));
  const details = by === "endpoint" ? (["host", "version"] as const) : [];
  const outcomes = outcomeColumns(rows);
  return {
    columns: ["service", by, ...details, "share", "rate", ...outcomes.titles],
    rows: rows.map(({ figures, ...row }) => [
      names.get(`service/${row.service}`) ?? row.service,
      row.name,
      ...details.map((name) => row[name] || "-"),
      `${decimal(100 * row.share)} %`,
      responsesPerSecond(figures) > 0
        ? `${decimal(responsesPerSecond(figures))}/s`
        : `${decimal(figures.connectionsPerSecond)} conn/s`,
      ...outcomes.cells(figures),
    ]),
    ...paintOf(colours, rows),
  };
}

/** One line for each slow edge. */
export function slowLines({ nodes }: GraphView, slow: readonly EdgeView[]): string[] {
  const names = new Map(nodes.map((node) => [node.id, nameOf(node)]));
  return slow.map(
    ({ source, destination, problem }) =>
      `slow: ${names.get(source)} → ${names.get(destination)}: ${problem}`,
  );
}

const NOTHING =
  "no traffic was reported yet: agents report their traffic every 5 s; `meshctl status` shows which are connected";

const MTLS: Readonly<Record<EdgeView["mtls"], string>> = {
  all: "yes",
  some: "PARTLY",
  none: "NO",
  unknown: "-",
};

const nameOf = ({ kind, name, namespace }: NodeView): string =>
  `${kind === "host" ? "host " : ""}${name}${namespace === "" || namespace === "default" || name.includes(".") ? "" : `.${namespace}`}`;

function paintOf(
  colours: Colours | undefined,
  rows: readonly { readonly health: Health }[],
): Pick<Table, "paint"> {
  if (colours === undefined) return {};
  const { red, yellow, dim } = colours;
  const paints = { failing: red, degraded: yellow, ok: undefined, idle: dim } as const;
  return { paint: (row) => paints[rows[row]?.health ?? "ok"] };
}

const responsesPerSecond = ({ requestsPerSecond, connections }: Figures): number =>
  requestsPerSecond + (connections?.responsesPerSecond ?? 0);

export function rateText(figures: Figures, protocol: EdgeView["protocol"]): string {
  const bytes = figures.sentBytesPerSecond + figures.receivedBytesPerSecond;
  const responses = figures.connections?.responsesPerSecond ?? 0;
  if (protocol === "tcp" && responses > 0) return `${decimal(responses)}/s, ${bytesText(bytes)}/s`;
  if (protocol === "http" && figures.requestsPerSecond > 0)
    return `${decimal(figures.requestsPerSecond)}/s`;
  if (figures.successRatio === undefined && !figures.refusedRatio)
    return bytes === 0 ? "-" : `${bytesText(bytes)}/s`;
  const opened = protocol === "udp" ? "flow/s" : "conn/s";
  return `${decimal(figures.connectionsPerSecond)} ${opened}, ${bytesText(bytes)}/s`;
}

/** Never rounds up to 100 %, so that a single failure is visible. */
export function successText({ successRatio }: Figures): string {
  if (successRatio === undefined) return "-";
  if (successRatio === 1) return "100 %";
  // Sums have 32-bit precision, so add an epsilon: 90 % must not show as 89.99.
  const percent = Math.floor(successRatio * 10_000 + 0.01) / 100;
  return `${Math.min(99.99, percent).toFixed(2)} %`;
}

export function refusedText({ refusedRatio = 0 }: Figures): string {
  if (refusedRatio === 0) return "-";
  const percent = Math.round(refusedRatio * 1_000) / 10;
  return percent === 0 ? "<0.1 %" : `${percent} %`;
}

/** The counts of connections appear only if a row has TCP or UDP traffic. */
function outcomeColumns(rows: readonly { readonly figures: Figures }[]) {
  const hasConnections = rows.some(({ figures }) => figures.connections !== undefined);
  const counts = hasConnections ? (["opened", "failed", "reset"] as const) : [];
  return {
    titles: ["success", "refused", "p50", "p95", "p99", ...counts],
    cells: (figures: Figures): string[] => [
      successText(figures),
      refusedText(figures),
      ...[figures.p50Ms, figures.p95Ms, figures.p99Ms].map(msText),
      ...counts.map((name) => String(figures.connections?.[name] ?? "-")),
    ],
  };
}

export const msText = (ms: number | undefined): string =>
  ms === undefined ? "-" : latencyText(ms);

const decimal = (value: number): string => (value > 0 && value < 0.05 ? "<0.1" : inDigits(value));

const inDigits = (value: number): string =>
  value >= 99.95 || value === 0 ? String(Math.round(value)) : value.toFixed(1);

function bytesText(bytes: number): string {
  if (bytes < 1_000) return `${Math.round(bytes)} B`;
  if (bytes < 1_000_000) return `${(bytes / 1_000).toFixed(1)} kB`;
  return `${(bytes / 1_000_000).toFixed(1)} MB`;
}

/** Points to real requests, because a denial may depend on their method, path or headers. */
export const whyRefused = ({ edges }: GraphView): string[] =>
  edges.flatMap(({ explain, isToPods }) => {
    if (explain === undefined) return [];
    const { from, to } = explain;
    return isToPods || partnerOfHost(to)
      ? `why refused: \`meshctl explain --from ${from} --to ${to}\` shows the principal that the ${isToPods ? "cluster" : "partner"}'s policies see`
      : `why refused: \`meshctl tap ${to} --from ${from} --failed\` shows ids for \`meshctl explain ID\``;
  });

/** One line for each kind of data missing from the figures. Empty if they are complete. */
export function notesOf({ notes }: GraphView): string[] {
  const { omitted, evicted, refused } = notes;
  const lines = [...(notes.missing ?? [])];
  if (notes.historySeconds !== undefined)
    lines.push(`the figures cover only the ${notes.historySeconds} s since the server started`);
  if (omitted > 0)
    lines.push(`${omitted} requests and connections belong to edges that agents could not itemise`);
  if (evicted > 0) lines.push(`${evicted} edges were dropped: the server keeps 5,000`);
  for (const [reason, count] of Object.entries(refused))
    lines.push(
      `${count} samples were refused (${reason.replaceAll("_", " ")}): see the server's log`,
    );
  return lines;
}
