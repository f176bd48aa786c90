// Istio's name for the cluster of a service port.

/** Parses `outbound|PORT||HOST`. Undefined for any other name, also one with a subset. */
export function parseIstioCluster(name: string): { host: string; port: number } | undefined {
  const [, port, host] = /^outbound\|(\d{1,5})\|\|([^|]+)$/.exec(name) ?? [];
  return host === undefined ? undefined : { host, port: Number(port) };
}
