// Represents the app behind a local port as a cluster with one endpoint. Each calling host gets its
// own cluster, because the app sees the source address of a connection. A Sidecar's limits apply to
// all of them together.

import type { InboundPort } from "#agent/policy/local-workload.ts";
import type { Caller } from "#agent/policy/request-view.ts";
import { SYN_RETRIES_MS } from "#agent/proxy/connection/config.ts";
import { Target } from "#agent/proxy/upstream/http-upstream.ts";
import { ALPN_HTTP2_APP } from "#agent/proxy/upstream/mesh-alpn.ts";
import { UNLIMITED, type UpstreamCluster } from "#agent/proxy/upstream/upstream-cluster.ts";
import { type Arrival, appClusterName, appTarget, type Inbound } from "./arrival.ts";
import type { ProxyContext } from "./proxy-context.ts";

export function appCluster(
  { apps, config }: ProxyContext,
  inbound: Inbound,
  arrival: Arrival,
  caller: Caller,
): UpstreamCluster {
  const { port } = inbound.at;
  const { pool } = port;
  const keepalive = pool?.limits.keepalive;
  const target = { ...appTarget(inbound, arrival, caller), ...(keepalive && { keepalive }) };
  const { identity, name, namespace, labels } = inbound.workload;
  const clusterName = appClusterName(port, inbound.workload);
  const declared = pool?.wireProtocol ?? port.wireProtocol;
  // Only the client's GRPCRoute claims that this app reads HTTP/2, so the app must confirm it.
  const isClaimed =
    declared === undefined && arrival.is === "mesh" && arrival.alpn === ALPN_HTTP2_APP;
  const speaks = isClaimed ? "http2" : declared;
  const http2 = isClaimed ? { ...pool?.http2, awaitsSettings: true as const } : pool?.http2;
  // Requests are always written as HTTP/1.1; the stream translates them if the app uses another
  // protocol.
  const http = speaks === undefined ? target : { ...target, wireProtocol: speaks, http2 };
  const key = `${clusterName} ${target.address} ${target.from} ${arrival.is}${isClaimed ? " http2" : ""}`;
  return apps.get(identity, key, () => {
    const endpoint = {
      id: `${port.appAddress}:${port.appPort}`,
      address: port.appAddress,
      port: port.appPort,
      weight: 1,
      mesh: undefined,
      workload: name,
      namespace,
      labels,
      slots: pool?.endpoint ?? NO_SLOTS,
    };
    return {
      name: clusterName,
      service: undefined,
      balancer: "round_robin",
      outlier: undefined,
      limits: {
        maxConnections: UNLIMITED,
        connectTimeoutMs: arrival.is === "mesh" ? config.appConnectTimeoutMs : SYN_RETRIES_MS,
        maxPendingRequests: UNLIMITED,
        maxRequests: UNLIMITED,
        maxRequestsPerConnection: 0,
        maxRetries: UNLIMITED,
        idleTimeoutMs: config.appIdleTimeoutMs,
        ...pool?.limits,
      },
      slots: pool?.slots,
      isLocalApp: true,
      settings: poolText(port),
      targets: [new Target(endpoint, http, target)],
    };
  });
}

/** Serializes a port's connection pool settings, for comparison. */
export const poolText = ({ pool }: InboundPort): string =>
  pool === undefined ? "" : JSON.stringify(pool);

/** Never read: a cluster without slots of its own counts nothing. */
const NO_SLOTS = {
  active: 0,
  consecutive5xx: 0,
  consecutiveGatewayErrors: 0,
  ejectedUntilMs: 0,
  ejections: 0,
};
