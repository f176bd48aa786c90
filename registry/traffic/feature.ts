// Wires the traffic graph and its time series into the server.

import { join } from "node:path";
import * as z from "zod";
import type { ServerCore } from "#registry/core/core.ts";
import { minuteQuery, topic } from "#registry/http/peers.ts";
import { EMPTY_MESH_INDEX } from "#registry/model/mesh-index.ts";
import { TrafficMonitor } from "#registry/traffic/outages/traffic-monitor.ts";
import { AgentShares, agentSharesQuery } from "./agent-shares.ts";
import { breakdownQuery, breakdownShareOf } from "./breakdown-view.ts";
import { EdgeHistory } from "./edge-history.ts";
import { MeshTraffic } from "./mesh-traffic.ts";
import { graphRoutes } from "./routes.ts";
import { readSeries, writeSeries } from "./series-file.ts";
import { TrafficSeries } from "./traffic-series.ts";
import { trafficShareOf, windowShape } from "./traffic-share.ts";

export function trafficFeature(core: ServerCore) {
  const { hub, others, log } = core;
  const facts = () => hub.latest?.facts ?? EMPTY_MESH_INDEX;
  const edges = new EdgeHistory(core);
  const agentShares = new AgentShares(core);
  const seriesFile = join(core.config.stateDir, "traffic-series");
  const series = new TrafficSeries(
    { ...core, edges, facts, hasOtherServers: () => !others.isAlone },
    readSeries(seriesFile, log),
  );
  const traffic = new MeshTraffic({ ...core, facts, edges, series });
  core.stack.defer(() => traffic.stop());
  const secrets = () =>
    hub.latest?.hosts
      .flatMap(({ name }) => hub.latest?.secretsFor(name) ?? [])
      .map(({ secret }) => secret) ?? [];
  const monitor = new TrafficMonitor({ ...core, traffic, series, facts, secrets });
  core.stack.defer(() => monitor.stop());
  core.events.on("serversChanged", () => {
    traffic.startFeeding();
    if (!others.isAlone) monitor.start();
  });
  core.events.on("edgeReport", (host, report) => {
    series.beforeReport();
    edges.onReport(host, report, facts());
    agentShares.onReport(host, report, facts());
    traffic.afterReport();
    monitor.start();
  });
  return {
    edges,
    series,
    traffic,
    monitor,
    routes: graphRoutes({ ...core, traffic, monitor }, agentShares),
    topics: {
      traffic: topic(windowShape, (window, isStrict) =>
        trafficShareOf(edges, hub.connectedHosts, window, isStrict),
      ),
      breakdown: topic(breakdownQuery, (query) => breakdownShareOf(edges.breakdown, query)),
      "agent-shares": topic(agentSharesQuery, (query) => agentShares.own(query)),
      history: topic(z.strictObject({}), () => ({ sinceMs: edges.sinceMs })),
      minute: topic(minuteQuery, ({ minute }) => traffic.minute(minute)),
    },
    start() {
      monitor.resume();
      // A server that cannot listen must not overwrite the file of the one that has the port.
      core.stack.defer(() => writeSeries(seriesFile, series.saved(), log));
    },
  };
}
