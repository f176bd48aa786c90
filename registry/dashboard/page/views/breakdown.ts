// One service's figures by endpoint, version and route.
import type { BreakdownRow, BreakdownView } from "#agent/api/session/breakdown.ts";
import type { Dimension, EndpointView } from "#agent/api/session/edges.ts";
import { type Child, h } from "#registry/dashboard/page/ui/dom.ts";
import { figureColumns } from "#registry/dashboard/page/ui/figures.ts";
import { decimal } from "#registry/dashboard/page/ui/format.ts";
import { hostLink, stateLabel } from "#registry/dashboard/page/ui/parts.ts";
import { type Column, Table } from "#registry/dashboard/page/ui/table.ts";

interface Row {
  readonly name: string;
  /** Undefined: it had no traffic in the window. */
  readonly traffic?: BreakdownRow | undefined;
  /** Undefined: a version, a route, or an address that is no endpoint of the service now. */
  readonly endpoint?: EndpointView | undefined;
}

export class BreakdownTables {
  readonly #endpointTable = tableOf("endpoint", "Endpoint", ENDPOINT_COLUMNS);
  readonly #sections = [section("version", "Version"), section("route", "Route")];
  /** Every endpoint of the service, also one without traffic. */
  readonly endpoints = this.#endpointTable.element;
  #declared: readonly EndpointView[] = [];
  #rows: readonly BreakdownRow[] = [];

  showEndpoints(declared: readonly EndpointView[]): void {
    this.#declared = declared;
    const traffic = new Map(
      this.#rows.filter(({ by }) => by === "endpoint").map((row) => [row.name, row]),
    );
    const rows = declared.flatMap((endpoint) =>
      endpoint.addresses.map((name): Row => ({ name, endpoint, traffic: traffic.get(name) })),
    );
    for (const { name } of rows) traffic.delete(name);
    this.#endpointTable.show([...rows, ...Array.from(traffic.values(), rowOf)].sort(byProblem));
  }

  /** Returns the sections of the versions and routes that have traffic. */
  showTraffic({ rows, missing }: BreakdownView): Child[] {
    this.#rows = rows;
    this.showEndpoints(this.#declared);
    return [
      ...missing.map((text) => h("p", { class: "caution" }, text)),
      ...this.#sections.map((show) => show(rows)),
    ];
  }
}

const rowOf = (traffic: BreakdownRow): Row => ({ name: traffic.name, traffic });

const healthOf = ({ endpoint, traffic }: Row) =>
  endpoint?.isConnected === false ? "failing" : (traffic?.health ?? "idle");

const byProblem = (a: Row, b: Row): number =>
  Number(healthOf(b) === "failing") - Number(healthOf(a) === "failing");

function agentCell({ endpoint }: Row): Child {
  if (endpoint === undefined) return "–";
  if (endpoint.isConnected === undefined) return "no agent";
  return endpoint.isConnected ? "connected" : stateLabel("not connected", "failing");
}

const ENDPOINT_COLUMNS: readonly Column<Row>[] = [
  {
    title: "Host",
    cell: ({ endpoint, traffic }) =>
      endpoint?.isConnected === undefined
        ? (endpoint ?? traffic)?.host || "–"
        : hostLink(endpoint.host),
    sortBy: ({ endpoint, traffic }) => (endpoint ?? traffic)?.host ?? "",
  },
  {
    title: "Workload",
    cell: ({ endpoint }) => h("span", { title: endpoint?.identity }, endpoint?.workload ?? "–"),
  },
  {
    title: "Version",
    cell: ({ endpoint, traffic }) => (endpoint ?? traffic)?.version ?? "–",
    sortBy: ({ endpoint, traffic }) => (endpoint ?? traffic)?.version ?? "",
  },
  { title: "Agent", cell: agentCell },
];

const tableOf = (by: Dimension, title: string, details: readonly Column<Row>[] = []): Table<Row> =>
  new Table<Row>({
    caption: `${title}s`,
    columns: [
      { title, cell: ({ name }) => name || "–", sortBy: ({ name }) => name },
      ...details,
      {
        title: "Share",
        cell: ({ traffic }) => (traffic ? `${decimal(100 * traffic.share)} %` : "–"),
        sortBy: ({ traffic }) => traffic?.share ?? -1,
        isNumeric: true,
      },
      ...figureColumns<Row>(
        ["Rate", "Success", "Refused", "p50", "p95", "p99"],
        ({ traffic }) => traffic?.figures,
      ),
    ],
    keyOf: ({ name, endpoint }) => `${name} ${endpoint?.host}`,
    healthOf,
    empty: `The service has no ${by}.`,
    prefix: `${by}-`,
  });

function section(by: Dimension, title: string): (all: readonly BreakdownRow[]) => Child {
  const table = tableOf(by, title);
  const element = h("section", {}, h("h2", {}, `${title}s`), table.element);
  return (all) => {
    const rows = all.filter((row) => row.by === by);
    table.show(rows.map(rowOf));
    return rows.length === 0 ? undefined : element;
  };
}
