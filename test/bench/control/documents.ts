// The measured mesh. Twenty teams have a namespace and a scaling group each. Every service runs on two hosts of its team, and each team's
// `web` runs on all of them. One service in ten has a route and a destination rule, and one in four has a policy.

import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { Call } from "./host-reports.ts";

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

export const ISTIO = "networking.istio.io/v1";
export const SECURITY = "security.istio.io/v1";
export const range = (length: number): number[] => Array.from({ length }, (_, i) => i);

/** The contents of a mesh. */
export interface MeshPlan {
  /** Unique among the plans of one size. */
  readonly name: string;
  readonly sizes: Sizes;
  readonly documents: readonly ResourceDocument[];
  /** The `NAMESPACE/ACCOUNT` that the team's hosts may use. */
  accountOf(team: number): string;
  callsOf(host: number): readonly Call[];
}

export const teamMesh = (sizes: Sizes): MeshPlan => ({
  name: "mesh",
  sizes,
  documents: meshDocuments(sizes),
  accountOf: (team) => `${teamOf(team)}/app`,
  callsOf,
});

function meshDocuments(sizes: Sizes): ResourceDocument[] {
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

export function hostsOf(service: number, { agents }: Sizes): string[] {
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

/** The host's `web` calls the `web` of ten other teams. */
function callsOf(host: number): Call[] {
  const webOf = (team: number) => ({
    name: "web",
    namespace: teamOf(team),
    account: "app",
    port: 8_000,
  });
  return range(10).map((n) => ({ side: "outbound", from: webOf(host), to: webOf(host + n + 1) }));
}
