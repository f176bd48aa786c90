// Probes the TCP ports of this host's apps, at the addresses that mesh traffic would reach.

import { probe } from "#agent/proxy/connection/probe.ts";
import { type Arrival, appTarget } from "#agent/proxy/context/arrival.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";

/** Shorter than the timeout of the main thread's query. */
const TIMEOUT_MS = 1_000;
const BY_SERVICE_NAME: Arrival = { is: "mesh", serverName: "", alpn: "", at: undefined };

export interface ListeningPort {
  /** `NAMESPACE/NAME` */
  readonly workload: string;
  readonly port: number;
}

/** Calls `report` once, with the ports that accept connections. */
export function findListeningPorts(
  { view, context }: ProxyContext,
  report: (ports: readonly ListeningPort[]) => void,
): void {
  const listening: ListeningPort[] = [];
  const deadline = context.deadline(() => finish());
  let pending = 1;
  const finish = (): void => {
    pending = Number.POSITIVE_INFINITY; // later results are ignored
    deadline.cancel();
    report(listening);
  };
  deadline.set(context.nowMs() + TIMEOUT_MS);
  view?.snapshot.workloads.forEach(({ namespace, name, selector, ports }, workload) => {
    if (selector.is === "agent") return;
    for (const port of ports.filter(({ protocol }) => protocol !== "udp")) {
      const at = { workload, port, service: undefined };
      pending++;
      const app = appTarget({ view, at }, BY_SERVICE_NAME, { address: "127.0.0.1" });
      probe(context, app, (result) => {
        if (result === "up")
          listening.push({ workload: `${namespace}/${name}`, port: port.appPort });
        if (--pending === 0) finish();
      });
    }
  });
  if (--pending === 0) finish();
}
