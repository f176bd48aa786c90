// The two meshes of the case `commands`. Each Workload has a service, and calls two others.
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import {
  hostName,
  hostsOf,
  ISTIO,
  type MeshPlan,
  range,
  SECURITY,
  TEAMS,
  teamOf,
} from "./documents.ts";
import { type Call, type End, principalOf, serviceOf } from "./host-reports.ts";

export interface ShapedMesh extends MeshPlan {
  /** Also runs on the real host. */
  readonly subject: End;
  readonly client: End;
  /** The subject's policy. Each revision above 0 also admits an identity that makes no calls. */
  policy(revision: number): ResourceDocument;
}

export const REAL_HOST = "real";
/** Bounds a host's traffic report and firewall rules. A large mesh gets more agents than asked for. */
const WORKLOADS_PER_AGENT_MAX = 25;

interface Shape {
  readonly name: string;
  readonly hostsPerWorkload: number;
  placeOf(team: number): Pick<End, "namespace" | "account">;
  /** The resources of Workload number `i`, besides itself. */
  rulesOf(i: number, end: End, policy: ResourceDocument): ResourceDocument[];
}

/** One namespace. Each Workload has one host, a policy, a VirtualService and a DestinationRule. */
const FLAT: Shape = {
  name: "flat",
  hostsPerWorkload: 1,
  placeOf: (team) => ({ namespace: "default", account: teamOf(team) }),
  rulesOf: (_, end, policy) => [policy, route(end, 1), destinationRule(end)],
};

/**
 * Twenty namespaces with strict mTLS. Each Workload has two hosts. One in four has a policy, one in
 * ten has long routes, and one in twenty has an external service.
 */
const TEAMED: Shape = {
  name: "teams",
  hostsPerWorkload: 2,
  placeOf: (team) => ({ namespace: teamOf(team), account: "app" }),
  rulesOf: (i, end, policy) => {
    const nth = Math.floor(i / TEAMS);
    const strict = document(SECURITY, "PeerAuthentication", end, { mtls: { mode: "STRICT" } });
    return [
      ...(nth === 0 ? [strict] : []),
      ...(nth % 4 === 0 ? [policy] : []),
      ...(nth % 10 === 0 ? [route(end, 8), destinationRule(end)] : []),
      ...(nth % 20 === 1 ? [externalService(end)] : []),
    ];
  },
};

export const SHAPES: Readonly<Record<string, (workloads: number, agents: number) => ShapedMesh>> =
  Object.fromEntries([FLAT, TEAMED].map((shape) => [shape.name, meshOf.bind(undefined, shape)]));

function meshOf(shape: Shape, count: number, agentsMin: number): ShapedMesh {
  const agents = Math.max(agentsMin, Math.ceil(count / WORKLOADS_PER_AGENT_MAX));
  const sizes = { agents, services: count };
  const endOf = (n: number): End => {
    const i = (n + count) % count;
    return { name: `service-${i}`, port: 10_000 + i, ...shape.placeOf(i % TEAMS) };
  };
  const placed = (i: number): string[] =>
    shape.hostsPerWorkload === 1 ? [hostName(i % (agents - (agents % TEAMS)))] : hostsOf(i, sizes);
  const clientsOf = (i: number) => [endOf(i - 1), endOf(i - 2)];
  const policyOf = (i: number, more: readonly string[] = []) =>
    document(SECURITY, "AuthorizationPolicy", endOf(i), {
      selector: { matchLabels: { app: endOf(i).name } },
      rules: [{ from: [{ source: { principals: [...clientsOf(i).map(principalOf), ...more] } }] }],
    });
  const calls = Map.groupBy(
    range(count).flatMap((i) => {
      const own: Call[] = [
        ...[1, 2].map((n): Call => ({ side: "outbound", from: endOf(i), to: endOf(i + n) })),
        ...clientsOf(i).map((from): Call => ({ side: "inbound", from, to: endOf(i) })),
      ];
      return placed(i).map((host) => ({ host, own }));
    }),
    ({ host }) => host,
  );
  return {
    name: shape.name,
    sizes,
    documents: range(count).flatMap((i) => [
      workload(endOf(i), [...placed(i), ...(i === 0 ? [REAL_HOST] : [])]),
      ...shape.rulesOf(i, endOf(i), policyOf(i)),
    ]),
    accountOf: (team) => `${shape.placeOf(team).namespace}/${shape.placeOf(team).account}`,
    callsOf: (host) => calls.get(hostName(host))?.flatMap(({ own }) => own) ?? [],
    subject: endOf(0),
    client: endOf(-1),
    policy: (revision) =>
      policyOf(0, revision === 0 ? [] : [principalOf({ ...endOf(0), account: `new-${revision}` })]),
  };
}

const document = (
  apiVersion: string,
  kind: string,
  { name, namespace }: End,
  spec: object,
): ResourceDocument => ({ apiVersion, kind, metadata: { name, namespace }, spec });

function workload(end: End, hosts: readonly string[]): ResourceDocument {
  const made = document("ironmesh.dev/v1", "Workload", end, {
    serviceAccount: end.account,
    process: { uid: end.port },
    hosts,
    services: [{ name: end.name, ports: [{ port: 80, targetPort: end.port, protocol: "HTTP" }] }],
  });
  return { ...made, metadata: { ...made.metadata, labels: { app: end.name, version: "v1" } } };
}

const route = (end: End, rules: number) =>
  document(ISTIO, "VirtualService", end, {
    hosts: [serviceOf(end)],
    http: range(rules).map((n) => ({
      ...(n < rules - 1 && { match: [{ uri: { prefix: `/api/v${n}/` } }] }),
      route: [{ destination: { host: serviceOf(end), subset: "v1" } }],
      timeout: `${10 + n}s`,
    })),
  });

const destinationRule = (end: End) =>
  document(ISTIO, "DestinationRule", end, {
    host: serviceOf(end),
    trafficPolicy: { outlierDetection: { consecutive5xxErrors: 5 } },
    subsets: [{ name: "v1", labels: { version: "v1" } }],
  });

const externalService = (end: End) =>
  document(ISTIO, "ServiceEntry", end, {
    hosts: [`${end.name}.example.test`],
    resolution: "STATIC",
    ports: [{ number: 443, name: "tls", protocol: "TLS" }],
    endpoints: [{ address: `10.80.200.${1 + (end.port % 250)}` }],
  });
