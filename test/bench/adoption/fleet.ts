// The proposal for a fleet in which each host runs one app and an exporter.
import type { ResourceDocument } from "#agent/api/schema/document.ts";

/** Half of the hosts run `web`. The others form services of five hosts, each a client of the next. */
export function fleetOf(count: number) {
  const hosts = Array.from({ length: count }, (_, i) => `vm${i}`);
  const groups = Map.groupBy(hosts, (_, i) => (i < count / 2 ? "web" : `app${Math.floor(i / 5)}`));
  const apps = [...groups.keys()];
  const documents = [
    ...[...groups].flatMap(([name, own], at) =>
      service(name, own, 8080, apps[at - 1] ?? "monitor"),
    ),
    ...service("exporter", hosts, 9100, "monitor"),
    workload("monitor", hosts.slice(-2)),
  ];
  return {
    documents,
    addresses: new Map(hosts.map((name, i) => [name, `10.0.${i >> 7}.${(i % 128) + 1}`])),
  };
}

const workload = (name: string, hosts: readonly string[], more = {}): ResourceDocument => ({
  apiVersion: "ironmesh.dev/v1",
  kind: "Workload",
  metadata: { name, namespace: "default", labels: { app: name } },
  spec: { hosts, serviceAccount: name, process: { user: name }, ...more },
});

const service = (name: string, hosts: readonly string[], port: number, client: string) => [
  workload(name, hosts, { services: [{ name, ports: [{ port, protocol: "HTTP" }] }] }),
  {
    apiVersion: "security.istio.io/v1",
    kind: "AuthorizationPolicy",
    metadata: { name, namespace: "default" },
    spec: {
      selector: { matchLabels: { app: name } },
      rules: [{ from: [{ source: { serviceAccounts: [client] } }] }],
    },
  },
];
