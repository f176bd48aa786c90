// Measures how the mesh's size affects the cost of a request. It runs the same load before and
// after adding 5,000 services, 1,000 policies and 2,000 gateway routes.

import { cpuMicros } from "#test/bench/cpu.ts";
import { median } from "#test/bench/measure.ts";
import { declare, type Mesh } from "#test/bench/mesh.ts";
import { BACKEND_PORT } from "#test/bench/peers.ts";
import type { Row } from "#test/bench/table.ts";
import { warmUpTurns } from "#test/bench/warm-up.ts";
import { declareEdge } from "./gateway-case.ts";
import { byCount, type Contender, type Pace } from "./load-cases.ts";

const SERVICES = 5_000;
const POLICIES = 1_000;
const ROUTES = 2_000;
const CONNECTIONS = 64;

export async function scaleCase(mesh: Mesh, pace: Pace): Promise<Row[]> {
  const pair: Contender = {
    name: "ironmesh",
    address: mesh.backend,
    port: BACKEND_PORT,
    pids: [mesh.agents.a, mesh.agents.b],
  };
  const edge = await declareEdge(mesh);
  const cases = [
    { name: "mTLS pair, 1 KB, c64", scheme: "http", of: pair },
    { name: "edge, HTTPS, 1 KB, c64", scheme: "https", of: edge },
  ];
  const small = cases.map(({ scheme, of }) => median(costs(scheme, of, pace)));
  const more = [...services(), ...policies(), ...routes()];
  await declare("scale", more.join("---\n"));
  return cases.map(({ name, scheme, of }, i) => {
    const [before, after] = [small[i] ?? Number.NaN, median(costs(scheme, of, pace))];
    return {
      name: `${name}, with ${SERVICES} services, ${POLICIES} policies and ${ROUTES} routes more`,
      measure: "CPU us/request",
      ours: after,
      peer: before,
      peerName: "without",
      ratio: after / before,
      must: 1.05,
      goal: 1,
    };
  });
}

function costs(scheme: string, who: Contender, pace: Pace): number[] {
  const requests = byCount("scale", CONNECTIONS, scheme);
  for (const _ of warmUpTurns(who.pids, pace.warmUpSeconds)) requests.load(who, pace.seconds);
  return Array.from({ length: pace.rounds }, () => {
    const before = cpuMicros(who.pids);
    const load = requests.load(who, pace.seconds);
    if (load.errors !== undefined) throw new Error(`scale: ${load.errors}`);
    return (cpuMicros(who.pids) - before) / load.requests;
  });
}

/** One ServiceEntry for each external service. */
const services = (): string[] =>
  Array.from(
    { length: SERVICES },
    (_, i) => `apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: scale-${i}, namespace: scale }
spec:
  hosts: [scale-${i}.example.com]
  resolution: STATIC
  ports: [{ number: 80, name: http, protocol: HTTP }]
  endpoints: [{ address: 10.79.${Math.floor(i / 250)}.${1 + (i % 250)} }]
`,
  );

/**
 * Policies in the backend's namespace, so that its agent receives all of them. Each selects another
 * workload.
 */
const policies = (): string[] =>
  Array.from(
    { length: POLICIES },
    (_, i) => `apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: scale-${i}, namespace: default }
spec:
  selector: { matchLabels: { app: scale-${i} } }
  action: DENY
  rules:
    - from: [{ source: { principals: [mesh.local/ns/scale/sa/caller-${i}] } }]
      to: [{ operation: { paths: ["/scale/${i}/*"] } }]
`,
  );

/**
 * Routes at the gateway of gateway-case.ts, in addition to its catch-all route. Each path leads to
 * its own service.
 */
const routes = (): string[] =>
  Array.from(
    { length: ROUTES },
    (_, i) => `apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: scale-${i}, namespace: default }
spec:
  hosts: ["*"]
  gateways: [edge]
  http:
    - match: [{ uri: { prefix: /scale/${i}/ } }]
      route: [{ destination: { host: scale-${i}.example.com } }]
`,
  );
