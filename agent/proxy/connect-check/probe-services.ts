// Checks whether a new connection to each port of some services would reach an app. Staged changes
// use it, because a connection pool does not try that.
import type { PortProbe } from "#agent/contracts/mesh/pending-connect.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import { ConnectChecker } from "./checker.ts";

const PORTS_MAX = 32;
/** The checker's own timeout is longer than a stage. */
const TIMEOUT_MS = 1_500;

/** `hosts` are canonical. Omits UDP ports, and services that are unknown or have no address. */
export function probeServices(proxy: ProxyContext, hosts: readonly string[]): Promise<PortProbe[]> {
  const { view, deps } = proxy;
  const checker = new ConnectChecker(proxy);
  const from = { address: view?.snapshot.host.addresses[0] ?? "", port: 0 };
  const targets = hosts.flatMap((service) => {
    const found = view?.tables.resolveName(service);
    if (typeof found !== "object") return [];
    const address = found.vip4 ?? found.addresses?.[0];
    const ports = found.ports.filter(({ protocol }) => protocol !== "udp");
    const { clusters = [], services = [] } = view?.snapshot ?? {};
    const pools = clusters.filter((cluster) => services[cluster.service]?.host === service);
    const openAt = (port: number) =>
      pools.map((pool) => (pool.port === port ? deps.slots.read(pool.slots.connections) : 0));
    return address === undefined
      ? []
      : ports.map(({ port }) => ({
          service,
          address,
          port,
          connections: Math.max(0, ...openAt(port)),
        }));
  });
  const probes = targets.slice(0, PORTS_MAX).map(({ service, address, port, connections }) => {
    const { promise, resolve } = Promise.withResolvers<PortProbe>();
    const timer = deps.wheel.after(TIMEOUT_MS, () => resolve({ service, port, result: "silent" }));
    const call = { from, to: { address, port }, isLocal: true };
    const [startMs, isReal] = [deps.clock.nowMs(), checker.canCheck(call)];
    checker.check(call, (result) => {
      timer.cancel();
      const tookMs = isReal ? deps.clock.nowMs() - startMs : undefined;
      resolve({ service, port, result, tookMs, connections });
    });
    return promise;
  });
  return Promise.all(probes);
}
