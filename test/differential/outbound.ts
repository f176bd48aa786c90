// Sends calls through a client's agent and through a client's Envoy sidecar. The services are
// those of test/routes. Both proxies have real sockets, and apps of their own.
import { readFileSync } from "node:fs";
import type { Socket } from "node:net";
import { Loop } from "#agent/os/loop/loop.ts";
import { installPlugins } from "#agent/proxy/filters/plugins/filter.ts";
import { type RealPlane, realPlane } from "#test/support/mesh/real-proxy.ts";
import { sandboxRuntime } from "#test/support/plugins/sandbox-runtime.ts";
import {
  APPS,
  compileRules,
  PORTS,
  rulesOf,
  vipOf,
  withCallers,
} from "#test/support/policy/route-host.ts";
import { ANY_VERSION_SOURCE, Apps } from "./apps.ts";
import type { Call, Outcome, Scenario } from "./call.ts";
import { dial, send } from "./client.ts";
import type { Comparison } from "./compare.ts";
import { Envoy } from "./envoy.ts";
import type { Sidecar } from "./istio/http-routes.ts";
import { type Endpoint, Outbound } from "./istio/outbound.ts";
import { type Json, readResources, staticCluster } from "./istio/xds.ts";

export const SIDECARS: { readonly [caller: string]: Sidecar } = {
  page: { namespace: "default", labels: { app: "page" } },
  batch: { namespace: "jobs", labels: { app: "batch" } },
  nobody: { namespace: "", labels: {} },
};
/** Time for mirrored requests that are still under way after the last response. */
const MIRRORS_MS = 500;

/** A proxy with its apps. */
export interface RunningProxy extends Disposable {
  readonly apps: Apps;
  /** Opens a connection under the scenario with this index. */
  connect(scenario: number, call: Call): Promise<Socket>;
  /** Waits until the earlier calls have had their effect on later ones. */
  settle?(): Promise<unknown>;
}

async function listenAll(apps: Apps): Promise<Endpoint[]> {
  const all = APPS.flatMap(({ service, version }) =>
    PORTS.map(({ port, protocol }) => ({ service, version, port, protocol })),
  );
  return Promise.all(all.map(async (app) => ({ ...app, loopbackPort: await apps.listen(app) })));
}

const listenerOf = ({ caller, service, port }: Call): string => `${caller} ${service} ${port}`;

export async function startEnvoy(scenarios: readonly Scenario[]): Promise<RunningProxy> {
  const apps = new Apps();
  const endpoints = await listenAll(apps);
  const listeners: Json[] = [];
  const clusters = scenarios.flatMap(({ yaml, calls }, i) => {
    const outbound = new Outbound(
      readResources(withCallers(yaml)),
      endpoints,
      `${i} `,
      ANY_VERSION_SOURCE,
    );
    for (const [name, { caller, service, port }] of new Map(
      calls.map((call) => [listenerOf(call), call]),
    ))
      listeners.push({
        name: `${i} ${name}`,
        ...outbound.listener(SIDECARS[caller] as Sidecar, service, port),
      });
    return outbound.clusters;
  });
  const called = endpoints.filter(({ service, port }) => service === "ratings" && port === 9080);
  const forPlugins = staticCluster(
    "outbound|9080||ratings.default.mesh",
    called.map((one) => one.loopbackPort),
  );
  const envoy = await Envoy.start(listeners, [...clusters, forPlugins]);
  return {
    apps,
    connect: (i, call) =>
      envoy.connect(`${i} ${listenerOf(call)}`, "127.0.0.1", vipOf(call.service), call.port),
    settle: () => envoy.admin("/ready"),
    [Symbol.dispose]() {
      envoy[Symbol.dispose]();
      apps.close();
    },
  };
}

export async function startAgent(scenarios: readonly Scenario[]): Promise<RunningProxy> {
  const apps = new Apps();
  const endpoints = await listenAll(apps);
  const portOf = (app: number, port: number): number =>
    endpoints[app * PORTS.length + PORTS.findIndex((one) => one.port === port)]?.loopbackPort ?? 0;
  const snapshots = scenarios.map(({ yaml }) =>
    compileRules(rulesOf(yaml), { address: "127.0.0.1", portOf }),
  );
  const bugs: unknown[] = [];
  const loop = new Loop();
  const urls = scenarios.flatMap(({ yaml }) => yaml.match(/file:[^"]+\.wasm/g) ?? []);
  const runtime = await sandboxRuntime(
    loop.wheel,
    urls.map((url) => readFileSync(new URL(url))),
  );
  await loop.start();
  const real: RealPlane = realPlane(loop, "vm", {}, (bug) => bugs.push(bug));
  installPlugins(real.plane, runtime);
  const ports = new Map<string, number>();
  return {
    apps,
    connect(i, call) {
      const snapshot = snapshots[i];
      if (snapshot === undefined) throw new Error(`there is no scenario ${i}`);
      if (real.plane.view?.snapshot !== snapshot) real.plane.swap(snapshot);
      const workload = snapshot.workloads.findIndex(({ name }) => name === call.caller);
      const to = { address: vipOf(call.service), port: call.port };
      const port =
        ports.get(listenerOf(call)) ??
        real.listen("outbound", to, workload < 0 ? undefined : workload);
      ports.set(listenerOf(call), port);
      return dial(port);
    },
    [Symbol.dispose]() {
      loop.stop(); // It would delay this process's promises in later tests.
      apps.close();
      if (bugs.length > 0) throw bugs[0];
    },
  };
}

export async function callThrough(
  proxy: RunningProxy,
  scenario: number,
  given: Call,
): Promise<Outcome> {
  const { call, requests } = proxy.apps.expect(given);
  return { ...(await send(await proxy.connect(scenario, call), call)), requests };
}

export async function compareOutbound(scenarios: readonly Scenario[]): Promise<Comparison[]> {
  using agent = await startAgent(scenarios);
  using envoy = await startEnvoy(scenarios);
  const comparisons: Comparison[] = [];
  for (const [i, { yaml, calls }] of scenarios.entries())
    for (const call of calls) {
      const [ours, theirs] = await Promise.all([
        callThrough(agent, i, call),
        callThrough(envoy, i, call),
      ]);
      comparisons.push({ direction: "outbound", yaml, call, ours, envoy: theirs });
    }
  await Bun.sleep(MIRRORS_MS);
  return comparisons;
}
