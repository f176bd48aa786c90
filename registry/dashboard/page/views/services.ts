// The whole mesh's charts and the table of services. With the URL parameter `host`, the page of
// that service.

import type { LiveView, NodeView } from "#agent/api/session/edges.ts";
import { link } from "#registry/dashboard/page/ui/address.ts";
import { h } from "#registry/dashboard/page/ui/dom.ts";
import { figureColumns } from "#registry/dashboard/page/ui/figures.ts";
import { HEALTH_LABELS, HEALTH_ORDER, hasTraffic } from "#registry/dashboard/page/ui/format.ts";
import { nodeAddress, serviceHostOf, stateLabel } from "#registry/dashboard/page/ui/parts.ts";
import { Table } from "#registry/dashboard/page/ui/table.ts";
import { windowChoice } from "#registry/dashboard/page/ui/time-window.ts";
import type { View, ViewKind } from "#registry/dashboard/page/ui/view.ts";
import { Rollouts } from "./rollouts.ts";
import { ServicePage } from "./service-page.ts";
import { TrafficCharts } from "./traffic-charts.ts";

export const SERVICES: ViewKind = {
  path: "services",
  title: "Services",
  about: "Unhealthy services come first. Open one for its callers, endpoints, policies and charts.",
  subjectOf: (params) => params.get("host") || undefined,
  open: (closed, host) =>
    host === undefined ? serviceList(closed) : new ServicePage(host, closed),
};

function serviceList(closed: AbortSignal): View {
  const [charts, rollouts] = [new TrafficCharts(undefined, closed), new Rollouts()];
  const [table, window] = [serviceTable(), windowChoice()];
  const heading = h("div", { class: "heading" }, h("h2", {}, "All services"), window.element);
  return {
    element: h(
      "div",
      { class: "services" },
      charts.element,
      rollouts.element,
      heading,
      table.element,
    ),
    showParams: (params) => {
      window.show(params);
      charts.showParams(params);
    },
    showLive: (live: LiveView) => {
      const services = live.graph.nodes.filter(({ id }) => serviceHostOf(id) !== undefined);
      table.show(services.sort((a, b) => HEALTH_ORDER[a.health] - HEALTH_ORDER[b.health]));
      rollouts.show(live.rollouts);
      charts.showLive(live);
    },
  };
}

const serviceTable = (): Table<NodeView> =>
  new Table<NodeView>({
    caption: "Services",
    columns: [
      {
        title: "Service",
        cell: ({ id, name }) => link(nodeAddress(id), name),
        sortBy: ({ name }) => name,
      },
      { title: "Namespace", cell: (row) => row.namespace, sortBy: (row) => row.namespace },
      {
        title: "Health",
        cell: ({ health }) => stateLabel(HEALTH_LABELS[health], health),
        sortBy: ({ health }) => HEALTH_ORDER[health],
      },
      ...figureColumns<NodeView>(["Rate", "Success", "Refused", "p95"], (row) =>
        hasTraffic(row) ? row.figures : undefined,
      ),
    ],
    keyOf: ({ id }) => id,
    textOf: ({ id }) => serviceHostOf(id) ?? "",
    healthOf: ({ health }) => health,
    empty: "No service is declared yet.",
  });
