// What makes a service and its endpoints: Workloads, entries, probes, and what a client sees of them.
import { expect } from "bun:test";
import type { Kind } from "#agent/api/kinds.ts";
import { AUTHORIZER_PORT, PORTS, PROTOCOLS } from "#test/simulation/world/calls.ts";
import { APPLIANCES, DATABASE, OUTSIDE, type Place } from "#test/simulation/world/place.ts";
import {
  ALL,
  count,
  expectAccess,
  expectBetween,
  expectSpread,
  expectStatus,
  expectSuccesses,
  isEchoed,
  readMetric,
  SPREAD_CALLS,
} from "#test/simulation/world/trials/expectations.ts";
import type { Site, Target } from "#test/simulation/world/trials/site.ts";
import { type Script, SPARE_PORT } from "#test/simulation/world/trials/site-app.ts";
import { trialOnly, type Variant, type Variants } from "#test/simulation/world/variant.ts";
import { app, appliancesEntry, resource, servicePort, web } from "./documents.ts";

/** The sorted outcomes of new TCP connections. */
async function dialAll(site: Site, target: Target, calls = SPREAD_CALLS): Promise<string[]> {
  const outcomes = new Set<string>();
  for (let i = 0; i < calls; i++) outcomes.add(await site.dial(target));
  return [...outcomes].sort();
}

const WORKLOADS: Variants = {
  base: {
    spec: (place: Place) => app(place, "v1"),
    async expects(site) {
      await expectAccess(site, { alice: ALL, guest: ALL, plaintext: ALL });
      expect(await dialAll(site, {})).toEqual(["v1", "v2"]);
      expect(await site.resolve(`absent.${site.namespace}.mesh`)).toBeUndefined();
      // A FIN passes in both directions.
      const connection = await site.tcp();
      expect(await connection.sendExactly(Buffer.from("last"), true)).toStartWith("v");
      await site.sleep(1_000);
      expect([connection.end, site.sockets.size]).toEqual(["EOF", 0]);
      // A flow keeps its endpoint and its port, and moves when the app closes its own.
      const flow = await site.udp();
      const version = await flow.send();
      const { sourcePort } = flow;
      // Alice's first flow ends at both agents after an idle minute, but this one is in use.
      const readClosed = () =>
        readMetric(site, ["alice", "v1", "v2"], "ironmesh_udp_flows_closed_total", "/sa/alice");
      for (const [ms, closed] of [
        [50_000, 0],
        [25_000, 2],
      ] as const) {
        await site.sleep(ms);
        for (const bytes of [1_400, 9_000, 60_000]) expect(await flow.send(bytes)).toBe(version);
        expect([flow.sourcePort, await readClosed()]).toEqual([sourcePort, closed]);
      }
      const [stopped, other] = version === "v1" ? (["v1", "v2"] as const) : (["v2", "v1"] as const);
      await site.stopApp(stopped);
      await flow.send();
      expect(await flow.send()).toBe(other);
      expect(await dialAll(site, {}, 8)).toEqual([other]);
      for (let i = 0; i < 6; i++) expect(await (await site.udp()).send()).toBe(other);
      site.startApp(stopped);
    },
  },
  "more-ports": {
    spec: (place: Place) =>
      app(place, "v1", { name: "unused", ports: [servicePort(place, SPARE_PORT, "TCP")] }),
    async expects(site) {
      const to = `unused.${site.namespace}.mesh`;
      expect(await dialAll(site, { to, port: SPARE_PORT }, 6)).toEqual(["v1"]);
      expect(await site.dial({ to })).not.toStartWith("v");
    },
  },
  probe: {
    spec: (place: Place) => ({
      ...app(place, "v1"),
      probe: { httpGet: { port: place.appPort(AUTHORIZER_PORT) }, periodSeconds: 2 },
    }),
    async expects(site) {
      const failProbes = async (count: number) => {
        site.unready.add("v1");
        const until = site.others.length + count;
        for (let ms = 0; site.others.length < until; ms += 100) {
          expect(ms, "the agent probes every 2 s").toBeLessThan(2_000 * count + 500);
          await site.sleep(100);
        }
      };
      await site.sleep(4_000);
      // The third failure in a row counts.
      for (let i = 0; i < 2; i++) {
        await failProbes(2);
        site.unready.clear();
        await expectSpread(site, ["v1", "v2"]);
        await site.sleep(2_000);
      }
      await failProbes(3);
      await site.sleep(1_500);
      await expectSpread(site, ["v2"]);
      expect(await dialAll(site, {}, 6)).toEqual(["v2"]);
      site.unready.clear();
      await site.sleep(3_500);
      await expectSpread(site, ["v1", "v2"]);
    },
  },
  roles: {
    spec: (place: Place) =>
      app(place, "v1", {
        name: "primary",
        ports: [servicePort(place, DATABASE.port, "TCP")],
        probe: {
          httpGet: { port: place.appPort(DATABASE.probePort) },
          periodSeconds: 1,
          failureThreshold: 1,
        },
        closeConnectionsWhenUnready: true,
      }),
    async expects(site) {
      await site.sleep(3_000);
      const target = { to: `primary.${site.namespace}.mesh`, port: DATABASE.port };
      const session = await site.tcp(target);
      expect(await session.send()).toBe("v1");
      site.unready.add("v1");
      await site.sleep(3_000);
      expect([session.end, isEchoed(await site.dial(target))]).toEqual(["ECONNRESET", false]);
      // The probe belongs to one service.
      await expectSpread(site, ["v1", "v2"]);
      site.unready.clear();
    },
    hasRoles: true,
  },
  ...trialOnly({
    // A call within one host meets the same policies.
    local: {
      spec: (site: Site) => ({ ...app(site, "v1"), ...site.runs("v3") }),
      with: () => [
        resource("AuthorizationPolicy", "web", {
          ...web,
          rules: [{ from: [{ source: { principals: ["*/sa/alice"] } }] }],
        }),
      ],
      async expects(site) {
        site.startApp("v3");
        await expectSpread(site, ["v2", "v3"]);
        expect(await dialAll(site, {})).toEqual(["v2", "v3"]);
        expect(count(await site.repeat(10, { as: "bob" }), 403)).toBe(10);
        expect((await dialAll(site, { as: "bob" }, 8)).filter(isEchoed)).toEqual([]);
        await site.stopApp("v3");
      },
    },
    "only-a-client": {
      spec: (place: Place) => ({ ...app(place, "v1"), services: undefined }),
      async expects(site) {
        await expectSpread(site, ["v2"]);
        expect(await dialAll(site, {}, 8)).toEqual(["v2"]);
      },
    },
  }),
};

const entry = (place: Place, fields: object) => ({
  hosts: [`other.${place.namespace}.example`],
  resolution: "STATIC",
  ports: PROTOCOLS.map((name) => ({
    name,
    number: PORTS[name],
    targetPort: place.appPort(PORTS[name]),
    protocol: name.toUpperCase(),
  })),
  ...fields,
});
const endpoints = (site: Site) => [
  { address: site.machineOf("x1").address, locality: "a/a" },
  { address: site.machineOf("x2").address, locality: "b/b" },
];
const preferRegionB = ({ namespace }: Place) => [
  resource("DestinationRule", "other", {
    host: `other.${namespace}.example`,
    trafficPolicy: {
      loadBalancer: {
        localityLbSetting: { failoverPriority: ["topology.kubernetes.io/region=b"] },
      },
      outlierDetection: { consecutive5xxErrors: 1, maxEjectionPercent: 100 },
    },
  }),
];
function startExternalApps(site: Site): Target {
  for (const version of ["x1", "x2"] as const) site.startApp(version);
  return { to: `other.${site.namespace}.example` };
}

const healthCheck = (failTrafficOnPanic: boolean): Variant => ({
  spec: (place: Place) => ({
    serviceEntry: "appliances",
    probe: {
      httpGet: { port: place.appPort(APPLIANCES.probePort) },
      periodSeconds: 2,
      failureThreshold: 2,
    },
    failTrafficOnPanic,
  }),
  with: (site) => [appliancesEntry(site)],
  async expects(site) {
    startExternalApps(site);
    const target = { to: `appliances.${site.namespace}.example`, port: APPLIANCES.port };
    const outcomes = async (calls: number) => {
      await site.sleep(8_000);
      return (await dialAll(site, target, calls)).filter(isEchoed);
    };
    // Each prober sees at most one failure, which is below the threshold.
    expect(await outcomes(SPREAD_CALLS)).toEqual(["x1", "x2"]);
    site.unready.add("x1");
    await site.sleep(1_500);
    site.unready.clear();
    expect(await dialAll(site, target, SPREAD_CALLS)).toEqual(["x1", "x2"]);
    site.unready.add("x1");
    expect(await outcomes(10)).toEqual(["x2"]);
    site.unready.add("x2");
    expect((await outcomes(2)).length === 0).toBe(failTrafficOnPanic);
    site.unready.clear();
    expect(await outcomes(SPREAD_CALLS)).toEqual(["x1", "x2"]);
  },
  checksHealth: true,
});

const ROLLOUT = {
  from: { host: "web", subset: "v1" },
  to: { host: "web", subset: "v2" },
  steps: [50],
  stepDuration: "10s",
  stepRequests: 20,
};

async function expectPhase(site: Site, phase: string): Promise<void> {
  const { out } = await site.mesh.meshctl("rollout status");
  expect(out).toMatch(new RegExp(`${site.namespace}/web +${phase}`));
}

export const SERVICE_KINDS = {
  Workload: WORKLOADS,
  ServiceEntry: {
    other: {
      spec: (place: Place) =>
        entry(place, {
          addresses: place.namespace === "default" ? [OUTSIDE] : undefined,
          endpoints: [
            { address: place.namespace === "default" ? OUTSIDE : APPLIANCES.endpoints[0] },
          ],
        }),
      async expects(site) {
        const target = startExternalApps(site);
        await expectStatus(site, 200, target);
        await expectStatus(site, 200, { ...target, protocol: "grpc" });
        expect([await site.dial(target), await (await site.udp(target)).send()]).toEqual([
          "x1",
          "x1",
        ]);
      },
    },
    ...trialOnly({
      localities: {
        spec: (site: Site) => entry(site, { endpoints: endpoints(site) }),
        with: preferRegionB,
        async expects(site) {
          const target = startExternalApps(site);
          await expectSpread(site, ["x2"], target);
          await site.request({ ...target, app: { status: 500 } });
          await expectSpread(site, ["x1"], target);
        },
      },
      // The nearest locality's endpoints share the calls.
      "near-pair": {
        spec: (site: Site) =>
          entry(site, {
            endpoints: [
              { address: OUTSIDE, locality: "a/a" },
              ...endpoints(site).map(({ address }) => ({ address, locality: "b/b" })),
            ],
          }),
        with: preferRegionB,
        expects: (site) => expectSpread(site, ["x1", "x2"], startExternalApps(site)),
      },
      private: {
        spec: (site: Site) => entry(site, { endpoints: endpoints(site), exportTo: ["."] }),
        async expects(site) {
          const target = startExternalApps(site);
          await expectSpread(site, ["x1", "x2"], target);
          expect(await site.dial({ ...target, as: "guest" })).not.toStartWith("x");
          // An endpoint that refuses a connection costs no call.
          await site.stopApp("x1");
          await expectSpread(site, ["x2"], { ...target, bytes: 10 });
          expect(await dialAll(site, target, 8)).toEqual(["x2"]);
        },
      },
    }),
  },
  WorkloadEntry: {
    other: {
      spec: { address: APPLIANCES.endpoints[1], labels: { app: "other" } },
      with: (site) => [
        resource(
          "ServiceEntry",
          "other",
          entry(site, { workloadSelector: { labels: { app: "other" } } }),
        ),
        resource("WorkloadEntry", "unselected", { address: APPLIANCES.endpoints[0] }),
      ],
      expects: (site) => expectSpread(site, ["x2"], startExternalApps(site)),
    },
  },
  HealthCheck: { http: healthCheck(false), "fail-on-panic": healthCheck(true) },
  Sidecar: {
    "inbound-pool": {
      spec: {
        workloadSelector: { labels: { app: "web" } },
        inboundConnectionPool: { http: { maxRequestsPerConnection: 2 } },
      },
      async expects(site) {
        const results = await site.repeat(6, { as: "plaintext" });
        expect(new Set(results.map(({ seen }) => seen?.connection)).size).toBe(3);
      },
    },
    "registry-only": {
      spec: { egress: [{ hosts: ["./*"] }], outboundTrafficPolicy: { mode: "REGISTRY_ONLY" } },
      with: (site) => [
        resource("Sidecar", "bob", {
          workloadSelector: { labels: { app: "bob" } },
          egress: [{ hosts: [`./authorizer.${site.namespace}.mesh`] }],
          outboundTrafficPolicy: { mode: "REGISTRY_ONLY" },
        }),
      ],
      expects: (site) => expectAccess(site, { alice: ALL, bob: "" }),
      blocksEgress: true,
    },
  },
  Rollout: {
    v2: {
      spec: ROLLOUT,
      async expects(site) {
        const [, results] = await site.during(site.sleep(35_000), 250);
        expectSuccesses(results);
        const first = results.slice(4, 36).filter(({ version }) => version === "v2");
        expectBetween(first.length, 2, 30);
        await expectPhase(site, "promoted");
        await expectSpread(site, ["v2"]);
      },
      usesSubsets: true,
      shiftsTraffic: true,
    },
    ...trialOnly({
      failing: {
        spec: ROLLOUT,
        async expects(site) {
          const failsOnV2: Script = ({ version }) => ({ status: version === "v2" ? 500 : 200 });
          const [, results] = await site.during(site.sleep(25_000), 250, { app: failsOnV2 });
          expectBetween(count(results, 500), 1, 40);
          await expectPhase(site, "rolled_back");
          await expectSpread(site, ["v1"]);
        },
      },
      // Only the operator ends a pause.
      paused: {
        spec: { ...ROLLOUT, steps: [30, 60] },
        async expects(site) {
          const act = (verb: string) =>
            site.mesh.require(`rollout ${verb} web -n ${site.namespace}`);
          await act("pause");
          await site.during(site.sleep(30_000), 250);
          await expectPhase(site, "paused +30 %");
          await act("promote");
          await expectPhase(site, "running +60 %");
          await act("abort");
          await site.sleep(3_000);
          await expectSpread(site, ["v1"]);
          await act("promote");
          await expectPhase(site, "running +30 %");
        },
      },
      // A step waits for its requests, however long it has lasted.
      "without-traffic": {
        spec: { ...ROLLOUT, steps: [1, 50], stepDuration: "2s" },
        async expects(site) {
          await site.sleep(15_000);
          await expectPhase(site, "running +1 %");
          const results = await site.repeat(30);
          expect(results.filter(({ version }) => version === "v2").length).toBeLessThan(6);
        },
      },
    }),
  },
} satisfies Partial<Record<Kind, Variants>>;
