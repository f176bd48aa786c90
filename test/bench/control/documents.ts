// The measured mesh. Twenty teams have a namespace and a scaling group each. Every service runs on two hosts of its team, and each team's
// `web` runs on all of them. One service in ten has a route and a destination rule, and one in four has a policy.

import type { EdgeReport, EdgeSample } from "#agent/api/messages/edge-report.ts";
import { TRUST_DOMAIN_DEFAULT } from "#agent/api/options/server-options.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { EDGE_REPORT_INTERVAL_MS, EDGES_FORMAT } from "#agent/api/session/edges.ts";

export interface Sizes {
  readonly agents: number;
  readonly services: number;
}

export const TEAMS = 20;
export const hostName = (index: number): string => `host-${index}`;
export const teamOf = (index: number): string => `team-${index % TEAMS}`;
const serviceName = (index: number): string => `service-${index}`;
/** The Workload with a probe on host 0, as a readiness report names it. */
export const PROBED = `${teamOf(0)}/probed`;

const ISTIO = "networking.istio.io/v1";
const SECURITY = "security.istio.io/v1";
const range = (length: number): number[] => Array.from({ length }, (_, i) => i);

export function meshDocuments(sizes: Sizes): ResourceDocument[] {
  const services = range(Math.max(0, sizes.services - TEAMS));
  return [
    ...range(TEAMS).flatMap((team) => [
      workload("web", team, 8_000, { hostSelector: { matchLabels: { team: teamOf(team) } } }),
      document(SECURITY, "PeerAuthentication", "default", team, { mtls: { mode: "STRICT" } }),
    ]),
    workload("probed", 0, 8_001, { hosts: [hostName(0)], probe: { tcpSocket: { port: 8_001 } } }),
    ...services.map((i) => workload(serviceName(i), i, 10_000 + i, { hosts: hostsOf(i, sizes) })),
    ...services.filter((i) => i % 10 === 0).flatMap((i) => [route(i, 0), destinationRule(i)]),
    ...services.filter((i) => i % 4 === 0).map(policy),
  ];
}

function hostsOf(service: number, { agents }: Sizes): string[] {
  const team = service % TEAMS;
  const size = Math.ceil((agents - team) / TEAMS);
  const first = Math.floor(service / TEAMS) * 2;
  return [...new Set([first, first + 1].map((n) => hostName(team + (n % size) * TEAMS)))];
}

/** Each `revision` gives another document. */
export const route = (service: number, revision: number): ResourceDocument =>
  document(ISTIO, "VirtualService", serviceName(service), service, {
    hosts: [serviceName(service)],
    http: [
      {
        route: [{ destination: { host: serviceName(service), subset: "v1" } }],
        timeout: `${10 + revision}s`,
        retries: { attempts: 2, perTryTimeout: "2s" },
      },
    ],
  });

const destinationRule = (service: number): ResourceDocument =>
  document(ISTIO, "DestinationRule", serviceName(service), service, {
    host: serviceName(service),
    trafficPolicy: { outlierDetection: { consecutive5xxErrors: 5 } },
    subsets: [{ name: "v1", labels: { version: "v1" } }],
  });

const policy = (service: number): ResourceDocument =>
  document(SECURITY, "AuthorizationPolicy", serviceName(service), service, {
    selector: { matchLabels: { app: serviceName(service) } },
    rules: [{ from: [{ source: { namespaces: [teamOf(service), teamOf(service + 1)] } }] }],
  });

/** `number` is both the workload's uid and its app's port. */
function workload(name: string, team: number, number: number, more: object): ResourceDocument {
  const made = document("ironmesh.dev/v1", "Workload", name, team, {
    serviceAccount: "app",
    process: { uid: number },
    ...more,
    services: [{ name, ports: [{ port: 80, targetPort: number, protocol: "HTTP" }] }],
  });
  return { ...made, metadata: { ...made.metadata, labels: { app: name, version: "v1" } } };
}

const document = (
  apiVersion: string,
  kind: string,
  name: string,
  team: number,
  spec: object,
): ResourceDocument => ({ apiVersion, kind, metadata: { name, namespace: teamOf(team) }, spec });

/** A traffic report in which the host's `web` calls the `web` of ten other teams. */
export function edgeReportOf(host: number): EdgeReport {
  const endOf = (team: number) => ({
    workload: "web",
    namespace: teamOf(team),
    identity: `spiffe://${TRUST_DOMAIN_DEFAULT}/ns/${teamOf(team)}/sa/app`,
  });
  const edges = range(10).map(
    (n): EdgeSample => ({
      reporter: "source",
      source: endOf(host),
      destination: endOf(host + n + 1),
      service: `web.${teamOf(host + n + 1)}.mesh`,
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
    }),
  );
  return {
    type: "edges",
    format: EDGES_FORMAT,
    overMs: EDGE_REPORT_INTERVAL_MS,
    edges,
    omitted: 0,
  };
}
