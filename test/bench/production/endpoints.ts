// Services with several endpoints: consistent hashing, and endpoints that change. The endpoints are
// loopback addresses of nginx on the client's host.

import { fail } from "node:assert";
import type { ChildProcess } from "node:child_process";
import { mkdirSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import { dirname } from "node:path";
import { fileURLToPath } from "node:url";
import type { Contender } from "#test/bench/cases/load-cases.ts";
import { loadAssignment, plainCluster } from "#test/bench/envoy.ts";
import { DIRECTORY, LOAD_CORE, SITE, type Site, start, until } from "#test/bench/hosts.ts";
import { contextOf, vipOf } from "#test/bench/mesh.ts";
import { PEER_BACKEND_PORT, write } from "#test/bench/peers.ts";
import { browser } from "./browser.ts";
import { expectResponse, type Requests, sendRequests } from "./requests.ts";
import { combine, type Features, resource, times } from "./scenario.ts";

const ENDPOINTS = 10;
export const CHANGES_PER_SECOND = 10;
/** Envoy needs an inotify instance for each EDS file, so its other clusters are static. */
export const CHANGING_SERVICES = 10;
/** Names the contender whose endpoints change now. */
export const TURN_FILE = `${DIRECTORY}/turn`;

/** The plaintext service NAME.bench. */
export const serviceEntry = (
  name: string,
  addresses: readonly string[],
  port = PEER_BACKEND_PORT,
  protocol = "HTTP",
) =>
  resource("networking.istio.io/v1", "ServiceEntry", name, {
    hosts: [`${name}.bench`],
    resolution: "STATIC",
    ports: [{ number: port, name: "main", protocol }],
    endpoints: addresses.map((address) => ({ address })),
  });

/** Each generation replaces the oldest endpoint. */
export const endpointsOf = (service: number, generation = 0): string[] =>
  times(
    ENDPOINTS,
    (i) => `127.${1 + (service >> 8)}.${service & 255}.${1 + ((generation + i) % 250)}`,
  );

const virtualHost = (domain: string, route: object) => ({
  name: domain,
  domains: [domain],
  routes: [{ match: { prefix: "/" }, route: { timeout: "0s", ...route } }],
});

/** The endpoints that respond to `count` equal requests. */
function reachedEndpoints(contender: Contender, requests: Requests, count: number): string[] {
  const heads = expectResponse(
    contender,
    { ...requests, paths: [`/echo/[1-${count}]`] },
    /address=/,
  );
  return [...new Set(heads.match(/(?<=address=)\S+/g))];
}

export function consistentHash(): Features {
  const host = "pool.bench";
  const cookie = { name: "c19" };
  const trafficPolicy = { loadBalancer: { consistentHash: { httpCookie: cookie } } };
  return combine(browser(), {
    resources: () => [
      serviceEntry("pool", endpointsOf(0)),
      resource("networking.istio.io/v1", "DestinationRule", "pool", { host, trafficPolicy }),
    ],
    listener: async ({ site }) => ({ address: await vipOf(host, site.a), port: PEER_BACKEND_PORT }),
    requests: { headers: { Host: [host] } },
    outbound: {
      virtualHosts: [virtualHost(host, { cluster: "pool", hash_policy: [{ cookie }] })],
      clusters: [
        { ...plainCluster("pool", endpointsOf(0), PEER_BACKEND_PORT), lb_policy: "RING_HASH" },
      ],
    },
    verify(contender, requests) {
      const reached = reachedEndpoints(contender, requests, 20);
      if (reached.length > 1) throw new Error(`${contender.name} sent one cookie to ${reached}`);
    },
  });
}

/** Returns the file's path. Envoy reloads it after a rename. */
export function writeEds(service: number, generation: number): string {
  const assignment = {
    "@type": "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment",
    ...loadAssignment(`pool${service}`, endpointsOf(service, generation), PEER_BACKEND_PORT),
  };
  const path = `${DIRECTORY}/eds-${service}/endpoints.json`;
  mkdirSync(dirname(path), { recursive: true });
  renameSync(write("eds.json", JSON.stringify({ resources: [assignment] })), path);
  return path;
}

function envoyCluster(service: number): object {
  const name = `pool${service}`;
  if (service >= CHANGING_SERVICES)
    return plainCluster(name, endpointsOf(service), PEER_BACKEND_PORT);
  const source = { path_config_source: { path: writeEds(service, 0) } };
  return { name, type: "EDS", eds_cluster_config: { eds_config: source } };
}

/** Both proxies know all services, and receive changes during their turns. The requests go to the backend. */
export function endpointChanges(services: number): Features {
  const script = fileURLToPath(new URL("../programs/endpoint-changes.ts", import.meta.url));
  const clusters = times(services, envoyCluster);
  const changed = "pool0.bench";
  /** By the client's host, or `envoy`. */
  const writers = new Map<string, { target: string; log: string; seconds: number }>();
  const startWriter = async (site: Site, target: string): Promise<ChildProcess> => {
    const log = write(`changes-${target}.log`, "");
    const child = start(site.b, [process.execPath, script, target], {
      core: LOAD_CORE,
      env: contextOf(site),
      log,
    });
    writers.set(target, { target, log, seconds: 0 });
    await until("the writer of endpoints", () => readFileSync(log, "utf8").includes("ready"));
    return child;
  };
  const writerOf = ({ host = "envoy" }: Contender) =>
    writers.get(host) ?? fail(`no writer for ${host}`);
  return combine(browser(), {
    async prepare({ site }, stack) {
      writeFileSync(TURN_FILE, "");
      stack.use(await startWriter(site, site.a));
      if (site === SITE) stack.use(await startWriter(site, "envoy"));
    },
    resources: () => times(services, (i) => serviceEntry(`pool${i}`, endpointsOf(i))),
    outbound: {
      clusters,
      virtualHosts: [
        virtualHost("*", { cluster: "to" }),
        virtualHost(changed, { cluster: "pool0" }),
      ],
    },
    inbound: { clusters },
    send(contender, seconds) {
      const writer = writerOf(contender);
      writer.seconds += Math.ceil(seconds);
      writeFileSync(TURN_FILE, writer.target);
      const load = sendRequests(contender, seconds);
      writeFileSync(TURN_FILE, "");
      return load;
    },
    async verify(contender) {
      const { name, host } = contender;
      const { log, seconds } = writerOf(contender);
      const changes = () => readFileSync(log, "utf8").match(/^changed/gm)?.length ?? 0;
      await until(`the changes of ${name}`, () => changes() >= 0.9 * CHANGES_PER_SECOND * seconds);
      const listener =
        host === undefined ? {} : { address: await vipOf(changed, host), port: PEER_BACKEND_PORT };
      const reached = reachedEndpoints(
        { ...contender, ...listener },
        { headers: { Host: [changed] } },
        200,
      );
      if (reached.every((address) => endpointsOf(0).includes(address)))
        fail(`${name} uses no new endpoint`);
    },
  });
}
