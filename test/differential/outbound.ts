// Sends calls through a client's agent and through a client's Envoy sidecar. The services are
// those of test/routes. Both proxies have real sockets, and apps of their own.
import { readFileSync } from "node:fs";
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
import { ANY_VERSION_SOURCE, type App, Apps } from "./apps.ts";
import type { Call, Scenario } from "./call.ts";
import { dial } from "./client.ts";
import type { Comparison } from "./compare.ts";
import { documentOf, envoyFilter, mergePatch, readDocuments } from "./documents.ts";
import { type Json, typed } from "./envoy-config.ts";
import type { Istio } from "./istio.ts";
import type { Node } from "./istiod/bootstrap.ts";
import { compareProxies, type RunningProxy } from "./running-proxy.ts";

const SIDECARS: { readonly [caller: string]: Node } = {
  page: { namespace: "default", labels: { app: "page" } },
  batch: { namespace: "jobs", labels: { app: "batch" } },
  nobody: { namespace: "none", labels: {} },
};

type Endpoint = App & { readonly loopbackPort: number };

async function listenAll(apps: Apps): Promise<Endpoint[]> {
  const all = APPS.flatMap(({ service, version }) =>
    PORTS.map(({ port, protocol }) => ({ service, version, port, protocol })),
  );
  return Promise.all(all.map(async (app) => ({ ...app, loopbackPort: await apps.listen(app) })));
}

const listenerOf = ({ caller, service, port }: Call): string => `${caller} ${service} ${port}`;

const sidecarOf = ({ caller }: Call): Node => SIDECARS[caller] as Node;

/** The services under their names in Kubernetes. */
const serviceEntries = (endpoints: readonly Endpoint[]): Json[] =>
  [...Map.groupBy(endpoints, ({ service }) => service)].map(([service, own]) =>
    documentOf("ServiceEntry", service, {
      hosts: [`${service}.default.svc.cluster.local`],
      addresses: [vipOf(service)],
      location: "MESH_INTERNAL",
      resolution: "STATIC",
      ports: PORTS.map(({ port, protocol }) => ({ number: port, name: `port-${port}`, protocol })),
      endpoints: [...Map.groupBy(own, ({ version }) => version)].map(([version, ports]) => ({
        address: "127.0.0.1",
        labels: { version },
        ports: Object.fromEntries(
          ports.map(({ port, loopbackPort }) => [`port-${port}`, loopbackPort]),
        ),
      })),
    }),
  );

const connectingFrom = (address: string): Json => ({
  upstream_bind_config: { source_address: { address, port_value: 0 } },
});
const CLUSTER_PATCHES = envoyFilter("outbound-clusters", [
  mergePatch("CLUSTER", {}, connectingFrom(ANY_VERSION_SOURCE)),
  ...["v1", "v2"].map((subset) =>
    mergePatch("CLUSTER", { cluster: { subset } }, connectingFrom("127.0.0.1")),
  ),
  // The default of 1 s delays a second ejection.
  mergePatch("CLUSTER", {}, { common_lb_config: { update_merge_window: "0s" } }),
]);

/** An unknown Host or server name passes through to the virtual IP of `reviews`. These patches take the place of kube-proxy. */
const PASSTHROUGH_PATCHES = envoyFilter(
  "passthrough",
  PORTS.map(({ port: portNumber, protocol }) => {
    const cluster = `outbound|${portNumber}||reviews.default.svc.cluster.local`;
    const routeConfiguration = { portNumber, vhost: { name: "allow_any" } };
    if (protocol !== "TLS")
      return mergePatch("HTTP_ROUTE", { routeConfiguration }, { route: { cluster } });
    const filter = typed("filters.network.tcp_proxy.v3.TcpProxy", { cluster });
    const filterChain = { name: "PassthroughFilterChain", filter: { name: filter["name"] } };
    return mergePatch("NETWORK_FILTER", { listener: { portNumber, filterChain } }, filter);
  }),
);

export async function startEnvoy(istio: Istio): Promise<RunningProxy> {
  const apps = new Apps();
  const services = serviceEntries(await listenAll(apps));
  let sidecars: Node[] = [];
  return {
    apps,
    apply({ yaml, calls }) {
      const documents = readDocuments(
        withCallers(yaml).replaceAll(
          /\.default(\.mesh)?(?![.\w:"])/g,
          ".default.svc.cluster.local",
        ),
      );
      sidecars = [...new Set(calls.map(sidecarOf))];
      return istio.apply(
        [CLUSTER_PATCHES, PASSTHROUGH_PATCHES, ...services, ...documents],
        sidecars,
        {
          validates: false,
        },
      );
    },
    connect: (call) => istio.connect(sidecarOf(call), vipOf(call.service), call.port),
    settle: () => Promise.all(sidecars.map((node) => istio.envoyOf(node).admin("/ready"))),
    [Symbol.dispose]: () => apps.close(),
  };
}

/** Loads the Wasm modules of `scenarios`. */
export async function startAgent(scenarios: readonly Scenario[]): Promise<RunningProxy> {
  const apps = new Apps();
  const endpoints = await listenAll(apps);
  const portOf = (app: number, port: number): number =>
    endpoints[app * PORTS.length + PORTS.findIndex((one) => one.port === port)]?.loopbackPort ?? 0;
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
    apply: ({ yaml }) =>
      real.plane.swap(compileRules(rulesOf(yaml), { address: "127.0.0.1", portOf })),
    connect(call) {
      const { workloads = [] } = real.plane.view?.snapshot ?? {};
      const workload = workloads.findIndex(({ name }) => name === call.caller);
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

export const compareOutbound = (
  istio: Istio,
  scenarios: readonly Scenario[],
): Promise<Comparison[]> =>
  compareProxies(
    "outbound",
    scenarios,
    () => startAgent(scenarios),
    () => startEnvoy(istio),
  );
