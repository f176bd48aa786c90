// The view of gateways: each host's listeners, then the conditions of Gateways and routes.
import { isNormal } from "#agent/api/gateway-api/status.ts";
import {
  type GatewaysResponse,
  type ListenerRow,
  listenerRows,
  type ResourceCondition,
} from "#agent/api/operator/gateway-view.ts";
import { formatList } from "#agent/base/format/list-format.ts";
import { h } from "#registry/dashboard/page/ui/dom.ts";
import { timeText } from "#registry/dashboard/page/ui/format.ts";
import {
  badge,
  dataUrl,
  hostLink,
  remarks,
  twoLines,
  withCode,
} from "#registry/dashboard/page/ui/parts.ts";
import { Table } from "#registry/dashboard/page/ui/table.ts";
import { loadedView, type ViewKind } from "#registry/dashboard/page/ui/view.ts";

/** Two rows may be equal, so their position is their key. */
type Keyed<Row> = Row & { readonly key: string };
const problemsFirst = <Row>(rows: readonly Row[], healthOf: (row: Row) => string): Keyed<Row>[] =>
  rows
    .map((row, index) => ({ ...row, key: String(index) }))
    .sort((a, b) => Number(healthOf(a) === "ok") - Number(healthOf(b) === "ok"));

const listenerHealth = ({ state }: ListenerRow) => (state === "ok" ? "ok" : "failing");
const conditionHealth = (condition: ResourceCondition) => (isNormal(condition) ? "ok" : "degraded");

const listenerTable = () =>
  new Table<Keyed<ListenerRow>>({
    caption: "Listeners",
    columns: [
      {
        title: "Gateway",
        cell: ({ gateway, listener }) => twoLines(gateway, listener?.resource),
        sortBy: ({ gateway }) => gateway,
      },
      {
        title: "Host",
        cell: ({ host, isReady, error }) =>
          twoLines(
            host ? hostLink(host) : "–",
            error ? undefined : isReady ? "ready" : "not ready",
          ),
        sortBy: ({ host = "" }) => host,
      },
      {
        title: "Listener",
        cell: ({ listener }) =>
          listener
            ? twoLines(`${listener.protocol} ${listener.port}`, formatList(listener.hostnames, 3))
            : "–",
      },
      {
        title: "Certificate",
        cell: ({ listener }) =>
          listener?.certificates.length
            ? h(
                "div",
                {},
                ...listener.certificates.map(({ source, notAfterMs }) =>
                  twoLines(source, `until ${timeText(notAfterMs)}`),
                ),
              )
            : "–",
      },
      { title: "Routes", cell: ({ listener }) => formatList(listener?.routes ?? [], 3) || "–" },
      {
        title: "State",
        cell: (row) =>
          twoLines(
            badge(row.state, listenerHealth(row)),
            ...withCode(
              row.error ??
                row.problems.map(({ message, hint }) => `${message}; next: ${hint}`).join(". "),
            ),
          ),
      },
    ],
    keyOf: ({ key }) => key,
    textOf: ({ gateway, host, listener, state }) =>
      [
        gateway,
        host,
        listener?.resource,
        listener?.port,
        listener?.hostnames,
        listener?.routes,
        state,
      ].join(" "),
    healthOf: listenerHealth,
    empty: "No Workload is a gateway.",
  });

const conditionTable = () =>
  new Table<Keyed<ResourceCondition>>({
    caption: "Conditions",
    prefix: "conditions",
    columns: [
      { title: "Resource", cell: ({ resource }) => resource, sortBy: ({ resource }) => resource },
      {
        title: "Condition",
        cell: (row) => badge(`${row.type}=${row.status}`, conditionHealth(row)),
      },
      { title: "Reason", cell: ({ reason, message }) => twoLines(reason, ...withCode(message)) },
    ],
    keyOf: ({ key }) => key,
    textOf: ({ resource, reason }) => `${resource} ${reason}`,
    healthOf: conditionHealth,
    empty: "The mesh has no Gateway, and no route for one.",
  });

export const GATEWAYS: ViewKind = {
  path: "gateways",
  title: "Gateways",
  about: "Listeners with a problem come first. Their state is as each agent reports it.",
  open(closed) {
    const listeners = listenerTable();
    const heading = h("h2", {}, "Gateways and routes");
    const resources = conditionTable();
    const show = ({ gateways, conditions, missing }: GatewaysResponse) => [
      listeners.show(problemsFirst(listenerRows(gateways), listenerHealth)),
      heading,
      resources.show(problemsFirst(conditions, conditionHealth)),
      remarks(missing),
    ];
    const view = loadedView({ url: () => dataUrl("gateways"), everyMs: 5_000, show }, closed);
    view.element.classList.add("records");
    return view;
  },
};
