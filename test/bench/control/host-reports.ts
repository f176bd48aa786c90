// The traffic reports and query results of a stand-in, from a list of its host's calls.
import type { CallRecord } from "#agent/api/messages/call-record.ts";
import type { EdgeReport } from "#agent/api/messages/edge-report.ts";
import type { HostReport } from "#agent/api/messages/host-report.ts";
import { TRUST_DOMAIN_DEFAULT } from "#agent/api/options/server-options.ts";
import { EDGE_REPORT_INTERVAL_MS, EDGES_FORMAT } from "#agent/api/session/edges.ts";

/** A Workload, whose service has the same name. */
export interface End {
  readonly name: string;
  readonly namespace: string;
  readonly account: string;
  /** The app's port. */
  readonly port: number;
}

export interface Call {
  readonly side: "inbound" | "outbound";
  readonly from: End;
  readonly to: End;
}

export const principalOf = ({ namespace, account }: End): string =>
  `${TRUST_DOMAIN_DEFAULT}/ns/${namespace}/sa/${account}`;
export const serviceOf = ({ name, namespace }: End): string => `${name}.${namespace}.mesh`;
const reported = (end: End) => ({
  workload: end.name,
  namespace: end.namespace,
  identity: `spiffe://${principalOf(end)}`,
});

export const edgeReportOf = (calls: readonly Call[]): EdgeReport => ({
  type: "edges",
  format: EDGES_FORMAT,
  overMs: EDGE_REPORT_INTERVAL_MS,
  omitted: 0,
  edges: calls.map(({ side, from, to }) => ({
    reporter: side === "outbound" ? "source" : "destination",
    source: reported(from),
    destination: reported(to),
    service: serviceOf(to),
    protocol: "http",
    security: "mutual_tls",
    requests: 50,
    failed: 0,
    failedResponses: [],
    latencies: [[2, 50]],
    opened: 0,
    broken: 0,
    sentBytes: 50_000,
    receivedBytes: 10_000,
  })),
});

const callRecordOf = (calls: readonly Call[]): CallRecord => ({
  dropped: 0,
  overMs: 3_600_000,
  groups: calls.map(({ side, from, to }) => {
    const own = side === "outbound" ? from : to;
    const request = { method: "GET", path: "/items", scheme: "http", hasQuery: false } as const;
    return {
      connection: {
        side,
        protocol: "http",
        workload: `${own.namespace}/${own.name}`,
        caller: `spiffe://${principalOf(from)}`,
        port: side === "outbound" ? 80 : to.port,
        service: serviceOf(to),
        isTls: false,
      },
      calls: [{ request, count: 36_000, perSecond: 10, idleMs: 100 }],
    };
  }),
});

const HOST_REPORT: HostReport = {
  uptimeSeconds: 3_600,
  loadAverage: 1,
  cores: 4,
  residentBytes: 100e6,
  openConnections: 100,
  threads: 1,
  redirect: { backend: "nft", mode: "redirect", isApplied: true },
  problems: [],
  certificates: [],
};

/** By the query's name. A server sends no other query to a stand-in. */
export const QUERY_RESULTS = {
  calls: callRecordOf,
  report: () => HOST_REPORT,
  gateways: () => [],
  drain: () => ({ workloads: [], oldConnections: 0 }),
  upgrade: () => ({ running: "0.1.0", installed: "0.1.0" }),
};
