// Two tenants, each with a client on host a and its own nginx on host b. `shop` causes load, and
// `bank` measures its latency. They share only the agents and the two cores.
import { execFileSync } from "node:child_process";
import { existsSync, readdirSync, readFileSync } from "node:fs";
import { setPriority } from "node:os";
import {
  addressOf,
  BOTH_CORES,
  DIRECTORY,
  listening,
  runToEnd,
  type Site,
  start,
} from "#test/bench/hosts.ts";
import { declare, type Mesh, meshctlOf, restart, vipOf } from "#test/bench/mesh.ts";
import { write } from "#test/bench/peers.ts";
import { program } from "#test/bench/programs.ts";

/** nginx also listens on the next port, which is undeclared. The app's uid follows the client's. */
export const TENANTS = { shop: { uid: 62_310, port: 9_100 }, bank: { uid: 62_312, port: 9_110 } };
export type Tenant = keyof typeof TENANTS;
/** Of shop's app. The next port of each is undeclared. */
const SHOP_UDP_PORT = 9_104;
const SHOP_IPERF_PORT = 9_106;
/** Nothing listens on it, or on the next one. */
const SHOP_CLOSED_PORT = 9_108;
const GATEWAY_PORT = 8_080;
/** The agents capture only port 53. */
const UNCAPTURED_DNS_PORT = 5_353;

/** How the tenants reach their apps: through a mesh, or without one. */
export interface Routes {
  readonly name: string;
  readonly site: Site;
  readonly apps: { readonly [tenant in Tenant]: string };
  readonly resolver: readonly [address: string, port: string];
  readonly udp: readonly [address: string, port: string];
  readonly iperf: readonly [address: string, port: string];
  readonly closed: readonly [address: string, port: string];
  /** Undefined without a mesh. */
  readonly gateway: string | undefined;
}

const resolverAddress = (): string =>
  /^nameserver\s+(\S+)/m.exec(readFileSync("/etc/resolv.conf", "utf8"))?.[1] ?? "127.0.0.1";

/** About 1 MB, which compresses to a fifth. */
const catalog = (): string =>
  JSON.stringify(
    Array.from({ length: 10_000 }, (_, id) => ({
      id,
      sku: Bun.MD5.hash(`${id}`, "hex").slice(0, 16),
      name: `article number ${(id * 7_919) % 10_007}`,
      price: (id * 31) % 997,
      tags: ["new", "sale"],
    })),
  );

async function startApp({ b }: Site, tenant: Tenant): Promise<void> {
  const { uid, port } = TENANTS[tenant];
  const own = `${DIRECTORY}/${tenant}-${b}`;
  execFileSync("install", ["-d", "-o", `${uid + 1}`, own]);
  write(`${tenant}-${b}/1m`, catalog());
  const paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
  const config = write(
    `${tenant}-${b}.conf`,
    `worker_processes 1; pid ${own}/pid; error_log /dev/null; daemon off;
events { worker_connections 20000; }
http { access_log off; keepalive_requests 1000000000; default_type application/json; client_max_body_size 0;
  large_client_header_buffers 4 64k;
  ${paths.map((path) => `${path}_temp_path ${own}/${path};`).join(" ")}
  server { listen ${port} backlog=4096; listen ${port + 1} backlog=4096; root ${own};
    location / { return 200 "${"x".repeat(100)}"; } location /1m { sendfile on; }
    location /403 { return 403; } location /503 { return 503; } } }`,
  );
  start(b, ["nginx", "-c", config], { core: BOTH_CORES, uid: uid + 1 });
  await listening(b, port + 1);
}

const tenantResources = ({ a, b }: Site, tenant: Tenant): string => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: client, namespace: ${tenant} }
spec: { hosts: [${a}], serviceAccount: client, process: { uid: ${TENANTS[tenant].uid} } }
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: app, namespace: ${tenant}, labels: { app: app } }
spec:
  hosts: [${b}]
  serviceAccount: app
  process: { uid: ${TENANTS[tenant].uid + 1} }
  services:
    - name: app
      ports:
        - { name: http, port: ${TENANTS[tenant].port}, protocol: HTTP }
        ${tenant === "shop" ? `- { name: udp, port: ${SHOP_UDP_PORT}, protocol: UDP }` : ""}
        ${tenant === "shop" ? `- { name: iperf, port: ${SHOP_IPERF_PORT}, protocol: TCP }` : ""}
        ${tenant === "shop" ? `- { name: closed, port: ${SHOP_CLOSED_PORT}, protocol: TCP }` : ""}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: site, namespace: ${tenant} }
spec:
  hosts: [${tenant}.example]
  gateways: [default/site]
  http: [{ route: [{ destination: { host: app.${tenant}.mesh, port: { number: ${TENANTS[tenant].port} } } }] }]`;

const sharedResources = ({ a }: Site): string => `
apiVersion: ironmesh.dev/v1
kind: Compression
metadata: { name: all, namespace: shop }
spec: { to: [{ operation: { paths: [/1m] } }] }
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: edge, labels: { istio: ingressgateway } }
spec: { hosts: [${a}], serviceAccount: edge, process: { agent: true } }
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: site }
spec:
  selector: { istio: ingressgateway }
  servers: [{ port: { number: ${GATEWAY_PORT}, name: http, protocol: HTTP }, hosts: ["*"] }]`;

/** These agents compete with the tenants' programs for the cores, so they get the unit's `Nice=`. */
function applyUnitPriority(pid: number): void {
  const unit = new URL("../../../systemd/ironmesh-agent.service", import.meta.url);
  const nice = Number(/^Nice=(.*)/m.exec(readFileSync(unit, "utf8"))?.[1] ?? 0);
  for (const thread of readdirSync(`/proc/${pid}/task`))
    if (existsSync(`/proc/${thread}`)) setPriority(Number(thread), nice);
}

/** Returns the routes through the mesh, and then those beside it. */
export async function startTenants(mesh: Mesh): Promise<readonly [Routes, Routes]> {
  const { site, agents } = mesh;
  const tenants = ["shop", "bank"] as const;
  meshctlOf(site, "host", "grant", "add", site.a, "default/edge", "shop/client", "bank/client");
  meshctlOf(site, "host", "grant", "add", site.b, "shop/app", "bank/app");
  for (const tenant of tenants) await startApp(site, tenant);
  const documents = [sharedResources(site), ...tenants.map((one) => tenantResources(site, one))];
  await declare("tenants", documents.join("\n---\n"), site);
  const [resolver, b] = [resolverAddress(), addressOf(site.b)];
  runToEnd(site.a, ["ip", "address", "replace", resolver, "dev", "lo"], { core: BOTH_CORES });
  const serve = (address: string, ...ports: number[]) =>
    program("dns", "serve", address, ...ports.map(String));
  start(site.a, serve(resolver, 53, UNCAPTURED_DNS_PORT), { core: BOTH_CORES });
  const asShop = { core: BOTH_CORES, uid: TENANTS.shop.uid + 1 };
  start(site.b, serve("0.0.0.0", SHOP_UDP_PORT, SHOP_UDP_PORT + 1), asShop);
  for (const port of [SHOP_IPERF_PORT, SHOP_IPERF_PORT + 1])
    start(site.b, ["iperf3", "-s", "-p", `${port}`], asShop);
  for (const role of ["a", "b"] as const) {
    await restart(mesh, role, { workers: 0, core: BOTH_CORES });
    applyUnitPriority(agents[role]);
  }
  const [shop, bank] = [await vipOf("app.shop.mesh", site.a), await vipOf("app.bank.mesh", site.a)];
  return [
    {
      name: site.a === "a" ? "Ironmesh" : "old",
      site,
      apps: {
        shop: `http://${shop}:${TENANTS.shop.port}`,
        bank: `http://${bank}:${TENANTS.bank.port}`,
      },
      resolver: [resolver, "53"],
      udp: [shop, `${SHOP_UDP_PORT}`],
      iperf: [shop, `${SHOP_IPERF_PORT}`],
      closed: [shop, `${SHOP_CLOSED_PORT}`],
      gateway: `http://${addressOf(site.a)}:${GATEWAY_PORT}`,
    },
    {
      name: "no mesh",
      site,
      apps: {
        shop: `http://${b}:${TENANTS.shop.port + 1}`,
        bank: `http://${b}:${TENANTS.bank.port + 1}`,
      },
      resolver: [resolver, `${UNCAPTURED_DNS_PORT}`],
      udp: [b, `${SHOP_UDP_PORT + 1}`],
      iperf: [b, `${SHOP_IPERF_PORT + 1}`],
      closed: [b, `${SHOP_CLOSED_PORT + 1}`],
      gateway: undefined,
    },
  ];
}
