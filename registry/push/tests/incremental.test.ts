// Compares the incremental path with a freshly started server, after each of many random changes.
// INCREMENTAL_SEEDS sets the number of seeds, and SEED the first. A seed takes about 3 CPU-seconds
// in the full tier.

import { expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { qualifiedNameOf } from "#agent/api/resource.ts";
import { SeededRandom } from "#agent/base/clock.ts";
import type { Problem, Result } from "#agent/base/result.ts";
import { ANNOUNCED } from "#agent/policy/fail-closed/enforced-fields.ts";
import { Candidates } from "#registry/changes/candidates.ts";
import {
  type Candidate,
  dryCompile,
  dryCompileHost,
  problemKey,
} from "#registry/changes/compile-hosts.ts";
import {
  configureHost,
  reportReadiness,
  setHostAddress,
  setServiceAccounts,
} from "#registry/changes/host-changes.ts";
import type { Part } from "#registry/changes/mesh-parts.ts";
import { HostReplay } from "#registry/replay/host-replay.ts";
import { replayedPart } from "#registry/replay/replayed-part.ts";
import { SqliteStore } from "#registry/store/sqlite.ts";
import { keyOf, type Store } from "#registry/store/store.ts";
import { isFullTier } from "#test/support/base/full-tier.ts";
import { documentOf, fillerOf, PushedAgent, PushedMesh } from "#test/support/server/pushed-mesh.ts";

const SEEDS = Number(process.env["INCREMENTAL_SEEDS"] ?? (isFullTier ? 3 : 1));
const FIRST_SEED = Number(process.env["SEED"] ?? 1);
const STEPS = isFullTier ? 80 : 30;
const HOSTS = ["h0", "h1", "h2", "h3"];
const SPACES = ["shop", "bank"];
const APPS = ["cart", "pay", "web"];
const ACCOUNTS = SPACES.map((namespace) => `${namespace}/app`);
const [NET, SEC, OWN] = ["networking.istio.io/v1", "security.istio.io/v1", "ironmesh.dev/v1"];

class Dice {
  readonly #random: SeededRandom;
  constructor(seed: number) {
    this.#random = new SeededRandom(seed);
  }
  pick = <T>(...all: readonly T[]): T => all[Math.floor(this.#random.unit() * all.length)] as T;
  some = <T>(all: readonly T[]): T[] => all.filter(() => this.pick(true, false));
}

const API = "gateway.networking.k8s.io/v1";

/** Gateways of both APIs, their routes, routes for clients in the mesh, and Sidecars. */
function randomGatewayDocument({ pick, some }: Dice) {
  const [space, app] = [pick(...SPACES), pick(...APPS)];
  const ref = `${space}/${pick(...APPS, "other")}`;
  const [hostname, port] = [pick("a.example.org", "b.example.org"), pick(8080, 8081)];
  const door = { name: "door", namespace: pick(...SPACES) };
  const parent = pick<object>(door, {
    group: "",
    kind: "Service",
    name: app,
    ...pick({}, { port: 80 }),
  });
  const backend = {
    name: pick(...APPS),
    port: pick(80, 80, 81),
    ...pick({}, { namespace: pick(...SPACES) }),
  };
  const hosts = [...new Set([pick(...HOSTS), ...some(HOSTS)])];
  const listener = { name: "in", port, protocol: pick("HTTP", "TCP") };
  return pick(
    documentOf(
      `${OWN}/Workload`,
      `${space}/door`,
      { hosts, serviceAccount: "app", process: { agent: true } },
      { istio: "door", "gateway.networking.k8s.io/gateway-name": "door" },
    ),
    documentOf(`${NET}/Gateway`, `${space}/gate`, {
      selector: { istio: "door" },
      servers: [
        { port: { number: port, name: "in", protocol: listener.protocol }, hosts: [hostname] },
      ],
    }),
    documentOf(`${NET}/VirtualService`, ref, {
      hosts: [hostname],
      gateways: [`${pick(...SPACES)}/gate`],
      http: [{ route: [{ destination: { host: app, ...pick({}, { subset: "v1" }) } }] }],
    }),
    documentOf(`${API}/Gateway`, `${space}/door`, {
      gatewayClassName: "istio",
      listeners: [{ ...listener, allowedRoutes: { namespaces: { from: pick("All", "Same") } } }],
    }),
    ...[0, 1].map(() =>
      documentOf(`${API}/HTTPRoute`, ref, {
        parentRefs: [parent],
        rules: [{ backendRefs: [backend] }],
      }),
    ),
    documentOf(`${NET}/Sidecar`, `${pick(space, space, "istio-system")}/default`, {
      egress: [{ hosts: [pick("./*", "*/*", `${pick(...SPACES)}/*`)] }],
    }),
  );
}

function randomDocument(dice: Dice) {
  const { pick, some } = dice;
  if (pick(true, false, false)) return randomGatewayDocument(dice);
  const [space, app, name] = [pick(...SPACES), pick(...APPS), pick(...APPS, "other")];
  const ref = `${space}/${name}`;
  const service = () =>
    pick(pick(...APPS), `${pick(...APPS)}.${pick(...SPACES)}.svc.cluster.local`, "api.example.com");
  const route = () => [
    { destination: { host: service(), ...pick({}, { subset: pick("v1", "v2") }) } },
  ];
  const exported = pick({}, {}, { exportTo: ["."] });
  const selected = pick({}, { selector: { matchLabels: { app } } });
  const guarded = `${pick(space, space, "istio-system")}/${name}`;
  const workload = () =>
    documentOf(
      `${OWN}/Workload`,
      `${space}/${app}`,
      {
        ...pick(
          { hosts: [...new Set([pick(...HOSTS), ...some(HOSTS)])] },
          { hostSelector: { matchLabels: { zone: pick("a", "b") } } },
        ),
        serviceAccount: "app",
        process: { uid: pick(1001, 1002) },
        services: [
          {
            name: app,
            ports: [
              {
                port: 80,
                targetPort: 8000 + APPS.indexOf(app),
                protocol: pick("HTTP", "TLS"),
              },
            ],
          },
        ],
        ...pick({}, { probe: { tcpSocket: { port: 8000 } } }),
      },
      { app, version: pick("v1", "v2") },
    );
  const tls = { match: [{ sniHosts: [service()] }], route: route() };
  return pick(
    workload(),
    workload(),
    workload(),
    documentOf(`${NET}/VirtualService`, ref, {
      hosts: [service()],
      http: [{ route: route() }],
      ...exported,
    }),
    documentOf(`${NET}/VirtualService`, ref, { hosts: [service()], tls: [tls], ...exported }),
    documentOf(`${NET}/VirtualService`, ref, {
      hosts: [service()],
      http: [{ delegate: { name: "child" } }],
    }),
    documentOf(`${NET}/VirtualService`, `${space}/child`, { http: [{ route: route() }] }),
    documentOf(`${NET}/DestinationRule`, ref, {
      host: pick(service(), service(), service(), "*.example.com"),
      subsets: [pick("v1", "v2")].map((version) => ({ name: version, labels: { version } })),
      ...pick({}, { trafficPolicy: { outlierDetection: { consecutive5xxErrors: 1 } } }),
      ...exported,
    }),
    documentOf(`${NET}/ServiceEntry`, ref, {
      hosts: ["api.example.com"],
      ports: [{ number: 443, name: "tls", protocol: "TLS" }],
      resolution: "DNS",
      ...exported,
    }),
    documentOf(`${SEC}/AuthorizationPolicy`, guarded, {
      ...selected,
      rules: [
        pick<object>(
          { from: [{ source: { requestPrincipals: ["*"] } }] },
          { when: [{ key: "connection.sni", values: ["x"] }] },
        ),
      ],
    }),
    documentOf(`${SEC}/PeerAuthentication`, guarded, {
      ...selected,
      mtls: { mode: pick("STRICT", "PERMISSIVE") },
    }),
  );
}

/** A new server over a deep copy of the state, so that every cache starts empty. */
async function freshServer(world: PushedMesh): Promise<PushedMesh> {
  const state = structuredClone(await world.store.state());
  const store = {
    state: async () => state,
    secret: async () => undefined,
    access: () => world.store.access(),
    onForeignWrite: () => () => {},
  };
  const fresh = new PushedMesh(store as unknown as Store);
  fresh.clock.pass(world.clock.nowMs() - fresh.clock.nowMs());
  await fresh.mesh.open();
  return fresh;
}

type Outcome = Result<{ warnings: readonly Problem[] }, { problems: readonly Problem[] }>;
const verdictOf = (outcome: Outcome) => ({
  isAccepted: outcome.ok,
  problems: (outcome.ok ? outcome.value.warnings : outcome.error.problems).map(problemKey).sort(),
});

/** Makes one random change. Returns whether it was rejected. */
async function change(world: PushedMesh, oracle: PushedMesh, dice: Dice): Promise<boolean> {
  const { pick, some } = dice;
  const { mesh } = world;
  const host = pick(...HOSTS);
  const kind = pick("apply", "apply", "apply", "apply", "dry", "remove", "host", "reports");
  if (kind === "apply" || kind === "dry") {
    const documents = [randomDocument(dice)];
    const planned = await oracle.apply(documents, true);
    const planIdOf = (plan: typeof planned) => plan.ok && plan.value.planId;
    expect(planIdOf(await world.apply(documents, true))).toBe(planIdOf(planned));
    const found = verdictOf(await world.apply(documents, kind === "dry"));
    expect({ documents, ...found }).toEqual({ documents, ...verdictOf(planned) });
    return !found.isAccepted;
  }
  if (kind === "remove") {
    const { document } = pick(...(await world.store.state()).resources);
    if (document.metadata.name === "filler") return false;
    const removal = { put: [], remove: [keyOf(document)], putHosts: [], actions: ["remove"] };
    const expected = await oracle.mesh.change({ user: "ann", isDryRun: true }, () => removal);
    expect(
      verdictOf(
        await mesh.apply({
          documents: [],
          delete: [keyOf(document)],
          user: "ann",
          isDryRun: false,
        }),
      ),
    ).toEqual(verdictOf(expected));
  } else if (kind === "host") {
    const labels = configureHost(host, () => ({ labels: { zone: pick("a", "b") } }));
    const address = setHostAddress(host, `10.0.${pick(1, 2)}.${HOSTS.indexOf(host)}`);
    await mesh.changeHosts(
      "ann",
      pick(
        labels,
        address,
        setServiceAccounts(host, () => some(ACCOUNTS)),
      ),
    );
  } else {
    const all = SPACES.flatMap((space) => APPS.map((app) => `${space}/${app}`));
    const ready = some(all);
    const unready = all.filter((one) => !ready.includes(one));
    await Promise.all(
      some(HOSTS).map((one) => mesh.report(one, reportReadiness(one, { ready, unready }))),
    );
  }
  return false;
}

/**
 * A dry compile in parts, for one host of each equivalence class, finds the same problems as for all hosts,
 * and needs no fewer counters.
 */
async function compareHostClasses({ mesh, hub, clock, store }: PushedMesh): Promise<void> {
  const deps = { forms: hub.capabilities, clock };
  const made = new Candidates(mesh.settings, deps).make(await store.state());
  if (!made.ok) throw new Error("the stored state has no catalog");
  const [all, some] = [
    await dryCompile(made.value, HOSTS),
    await dryCompile(made.value, HOSTS, { fewServicesMax: 0, labelsPerCompile: 1 }),
  ];
  expect(some.problems.map(problemKey).sort()).toEqual(all.problems.map(problemKey).sort());
  for (const [host, count] of all.slotCounts)
    expect(some.slotCounts.get(host)).toBeGreaterThanOrEqual(count);
}

/**
 * A call has the same outcome in the part that a prediction compiles for it, as in the host's units plus
 * all policies of the mesh.
 */
function compareReplays({ mesh }: PushedMesh, { pick }: Dice): void {
  const candidate = mesh.published as Candidate;
  const { publication, catalog } = candidate;
  const host = pick(...HOSTS);
  const policies = publication.resources.filter(({ kind }) => kind === "AuthorizationPolicy");
  const resources = [...new Set([...publication.documentsFor(host), ...policies])];
  const replayOf = (part: Part) => new HostReplay(dryCompileHost(candidate, host, part).snapshot);
  const whole = replayOf({ resources, services: catalog.services });
  const services = [
    ...SPACES.flatMap((space) => APPS.map((app) => `${app}.${space}.mesh`)),
    undefined,
  ];
  const calls = [
    ...services.map((service) => ({ side: "outbound", port: 80, service }) as const),
    ...[undefined, "api.example.com"].map(
      (service) => ({ side: "outbound", port: 443, service }) as const,
    ),
    { side: "outbound", port: pick(8000, 8001), destination: `10.0.0.${pick(1, 2)}` },
    ...[8000, 8001, 8002].map((port) => ({ side: "inbound", port }) as const),
    ...[8080, 8081].map((port) => ({ side: "gateway", port }) as const),
  ] as const;
  for (const call of calls) {
    const workload = pick("", ...publication.workloadsOn(host).map(qualifiedNameOf));
    const connection = { ...call, workload, protocol: pick("http", "tcp"), isTls: false } as const;
    const request = {
      method: "GET",
      path: "/",
      authority: pick("a.example.org", "api.example.com"),
    };
    const [found, expected] = [
      replayOf(replayedPart(candidate, host, [{ connection, calls: [] }])),
      whole,
    ].map((replay) =>
      [replay.access(connection, request), replay.route(connection, request)].map((outcome) =>
        outcome.is === "known" ? outcome.parts : outcome.reason,
      ),
    );
    expect({ connection, found }).toEqual({ connection, found: expected });
  }
}

function compareUnits(world: PushedMesh, oracle: PushedMesh, agents: readonly PushedAgent[]): void {
  for (const { host, running, faults } of agents) {
    oracle.hub.capabilities.record(host, ANNOUNCED);
    const units = oracle.hub.latest?.unitsFor(host).map(({ hash }) => hash) ?? [];
    expect(world.hub.latest?.unitsFor(host).map(({ hash }) => hash)).toEqual(units);
    const status = world.hub.statuses().find((one) => one.host === host);
    expect(faults).toEqual([]);
    if (status?.nack !== undefined) continue;
    expect([status?.acked, running.units]).toEqual([oracle.hub.latest?.position, units]);
  }
}

for (let seed = FIRST_SEED; seed < FIRST_SEED + SEEDS; seed++)
  test(`verdicts, config units and agents' versions equal those of a freshly started server (seed ${seed})`, async () => {
    const dice = new Dice(seed);
    const directory = mkdtempSync(`${tmpdir()}/ironmesh-incremental-`);
    const config = { path: `${directory}/state.db`, epoch: 1 };
    const world = new PushedMesh(new SqliteStore(config));
    await world.mesh.open();
    for (const [i, host] of HOSTS.entries()) await world.join(host, ACCOUNTS, `10.0.0.${i + 1}`);
    for (let i = 0; i < (seed % 2 === 0 ? 60 : 20); i++) await world.apply([randomDocument(dice)]);
    expect((await world.apply([fillerOf(101)])).ok).toBe(true);
    const agents = HOSTS.map((host) => new PushedAgent(host));
    for (const agent of agents) agent.connect(world.hub);
    let oracle = await freshServer(world);
    let refusals = 0;
    for (let step = 0; step < STEPS; step++) {
      const odd = dice.pick(...agents);
      const mishap = dice.pick("none", "none", "away", "refuses");
      if (mishap === "away") odd.disconnect();
      odd.isRefusing = mishap === "refuses";
      if (await change(world, oracle, dice)) refusals++;
      if (mishap === "away") odd.connect(world.hub);
      await world.settle();
      odd.isRefusing = false;
      oracle = await freshServer(world);
      if (step % 8 === 7) await compareHostClasses(oracle);
      compareUnits(world, oracle, agents);
      compareReplays(world, new Dice(seed * STEPS + step));
    }
    expect(refusals).toBeGreaterThan(0);
    const cached = await world.store.state();
    await world.store.close();
    const reopened = new SqliteStore(config);
    expect(cached).toEqual(await reopened.state());
    await reopened.close();
    rmSync(directory, { recursive: true });
  });
