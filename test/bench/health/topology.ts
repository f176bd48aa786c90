// The hosts, servers and clients of the benchmark's mesh.

export const HOSTS = ["edge-1", "edge-2", "app-1", "app-2", "db-1"] as const;
export const GATEWAY_HOSTS = ["edge-1", "edge-2"] as const;
export type MeshHost = (typeof HOSTS)[number];
/** `outside` has no agent. */
export type HostName = MeshHost | "outside";

export interface Client {
  /** Its Workload. */
  readonly name: string;
  readonly hosts: readonly HostName[];
  readonly uid: number;
}

export interface App extends Client {
  /** Also its service account. */
  readonly service: string;
  readonly namespace: string;
  readonly serves: "http" | "https" | "grpc" | "udp" | "postgres" | "redis";
  readonly port: number;
}

function app(name: string, serves: App["serves"], port: number, ...hosts: HostName[]): App {
  const service = name.replace(/-v\d$/, "");
  const namespace = name === "catalog" ? "store" : "default";
  // initdb needs a user with a name.
  const uid = serves === "postgres" ? 65_534 : 20_000 + port;
  return { name, service, namespace, serves, port, hosts, uid };
}

export const APPS: readonly App[] = [
  app("web-v1", "http", 8080, "app-1", "app-2"),
  app("web-v2", "http", 8090, "app-2"),
  app("orders", "http", 8100, "app-1", "app-2"),
  app("catalog", "http", 8110, "app-1"),
  app("cart-v1", "http", 8140, "app-1"),
  app("cart-v2", "http", 8150, "app-1"),
  app("reports", "http", 8120, "db-1"),
  app("payments", "https", 8443, "app-2"),
  app("stock", "grpc", 9090, "db-1"),
  app("clock", "udp", 9123, "db-1"),
  app("postgres", "postgres", 5432, "db-1"),
  app("redis", "redis", 6379, "db-1"),
  app("partner", "https", 9443, "outside"),
  app("legacy", "http", 8130, "outside"),
];

/** Runs only for `changes`. See roles.ts. */
export const LEDGER = {
  name: "ledger",
  hosts: { primary: "app-2", replica: "app-1" },
  uid: 28_200,
  port: 8200,
  statusPort: 8201,
} as const;

export const TASK_HOST = "db-1";
/** Nomad starts this app. */
export const TASK = app("search", "http", 8160, TASK_HOST);

export const BATCH: Client = { name: "batch", hosts: ["app-2"], uid: 3030 };
export const CLIENTS: readonly Client[] = [
  { name: "frontend", hosts: ["app-1", "app-2"], uid: 3010 },
  { name: "billing", hosts: ["app-1"], uid: 3020 },
  { name: "browser", hosts: ["outside"], uid: 3040 },
];

/** Stands for the address of `outside` in resources, so that a seed means the same in each mesh. */
export const OUTSIDE_ADDRESS = "192.0.2.10";
export const ISSUER = "https://login.example.com";
/** Each has a certificate for NAME.example.com. */
export const SITES = ["shop", "store", "blog", "payments", "partner"];
/** The sites whose certificates the gateways hold. */
export const SECRETS = ["shop", "store", "blog"];
