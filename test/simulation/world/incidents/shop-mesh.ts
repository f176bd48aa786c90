// The shop's mesh, and the incidents that a seed can cause in it.
import { type Kind, typeOf } from "#agent/api/kinds.ts";
import type { MeshProblem } from "#agent/api/operator/mesh-problem.ts";
import type { Machine } from "#test/simulation/world/kernel/machine.ts";
import { current, type Process } from "#test/simulation/world/kernel/process.ts";
import { Mesh, UIDS } from "#test/simulation/world/mesh.ts";
import { type AppName, type Fault, PORTS, Shop } from "./apps.ts";

const APPS = {
  shop: { user: "alice", hosts: [1] },
  stock: { user: "web", hosts: [1] },
  api: { user: "bob", hosts: [1, 2] },
  db: { user: "web", hosts: [3] },
} as const;

const resource = (kind: Kind, name: string, spec: object) => ({
  ...typeOf(kind),
  metadata: { name, labels: { app: name } },
  spec,
});

const RESOURCES = [
  ...Object.entries(APPS).map(([name, { user, hosts }]) =>
    resource("Workload", name, {
      hosts: hosts.map((index) => `vm${index}`),
      serviceAccount: user,
      process: { user },
      services: [
        {
          name,
          ports: [{ port: PORTS[name as AppName], protocol: name === "db" ? "TCP" : "HTTP" }],
        },
      ],
    }),
  ),
  resource("Workload", "edge", {
    hosts: ["vm0"],
    serviceAccount: "edge",
    process: { agent: true },
  }),
  resource("Gateway", "edge", {
    selector: { app: "edge" },
    servers: [{ port: { number: PORTS.edge, name: "http", protocol: "HTTP" }, hosts: ["*"] }],
  }),
  resource("VirtualService", "site", {
    hosts: ["*"],
    gateways: ["edge"],
    http: [{ route: [{ destination: { host: "shop" } }] }],
  }),
];

export class ShopMesh {
  readonly shop = new Shop();
  readonly mesh: Mesh;
  readonly #processes = new Map<string, Process>();

  constructor(seed: number, onLine: (line: string) => void) {
    const onUncaught = (error: unknown) => {
      throw error;
    };
    const options = { seed, agentOptions: ["--workers", "1"], serverOptions: [] };
    this.mesh = new Mesh(options, { onLine, onUncaught, onPayload() {} });
  }

  async start(): Promise<void> {
    const { mesh, shop } = this;
    const gateway = mesh.addHost();
    for (let i = 0; i < 3; i++) mesh.addHost();
    await mesh.startServers();
    for (const name of Object.keys(APPS) as AppName[])
      for (const host of this.hostsOf(name))
        mesh.addProgram(host, APPS[name].user, () => this.#serve(name, host));
    await Promise.all(mesh.hosts.map((host) => mesh.join(host, "none")));
    await this.change("apply", RESOURCES);
    await mesh.scheduler.sleep(5_000);
    mesh.addProgram(mesh.outside, "web", () => shop.browse(gateway.address));
  }

  hostsOf(name: AppName): Machine[] {
    return APPS[name].hosts.flatMap((index) => this.mesh.hosts[index] ?? []);
  }

  #serve(name: AppName, host: Machine): void {
    this.#processes.set(`${name} ${host.name}`, current().process);
    this.shop.serve(name);
  }

  /** Returns a function that starts the app again. */
  kill(name: AppName): () => void {
    for (const host of this.hostsOf(name))
      this.#processes.get(`${name} ${host.name}`)?.exit("SIGKILL");
    return () => {
      for (const host of this.hostsOf(name))
        host.spawn({ argv: [name], uid: UIDS[APPS[name].user], output() {} }, () =>
          this.#serve(name, host),
        );
    };
  }

  change(verb: "apply" | "delete", documents: readonly object[]): Promise<string> {
    const text = documents.map((one) => JSON.stringify(one)).join("\n---\n");
    this.mesh.outside.disk.install("/root/change.yaml", text);
    return this.mesh.require(`${verb} -f /root/change.yaml --now --yes`);
  }

  /** Asks the server with that index. */
  async problems(server: number): Promise<readonly MeshProblem[]> {
    const { out } = await this.mesh.meshctl(`status -o json --context server${server % 3}`);
    return JSON.parse(out).problems;
  }
}

export interface Incident {
  readonly description: string;
  /** The first problem must have these fields. */
  readonly expected: Partial<MeshProblem>;
  undo(): unknown;
}

type Choose = <T>(...items: T[]) => T;
type Cause = (mesh: ShopMesh, choose: Choose) => Incident | Promise<Incident>;

function misbehave({ shop }: ShopMesh, name: AppName, fault: Fault, more = {}): Incident {
  shop.faults.set(name, fault);
  return {
    description: `${name} ${JSON.stringify(fault)}`,
    expected: { place: `default/${name}`, ...more },
    undo: () => shop.faults.delete(name),
  };
}

function lock(mesh: ShopMesh, name: AppName): Incident {
  const { promise, resolve } = Promise.withResolvers<void>();
  const { undo, ...incident } = misbehave(mesh, name, { lock: promise });
  return { ...incident, undo: () => [undo(), resolve()] };
}

async function harmfulChange(mesh: ShopMesh, name: AppName, kind: Kind, spec: object) {
  const documents = [resource(kind, "harmful", spec)];
  await mesh.change("apply", documents);
  return {
    description: `${kind} for ${name}`,
    expected: { place: `default/${name}`, change: `${kind} default/harmful was created` },
    undo: () => mesh.change("delete", documents),
  };
}

export const CAUSES: Readonly<Record<string, Cause>> = {
  "slow database": (mesh, choose) => misbehave(mesh, "db", { delayMs: choose(300, 1_204, 4_000) }),
  "table lock": (mesh) => lock(mesh, "db"),
  "slow service": (mesh, choose) =>
    misbehave(mesh, choose("api", "stock", "shop"), { delayMs: choose(400, 2_000) }),
  "failing path": (mesh) =>
    misbehave(mesh, "api", { failingPath: "/orders/" }, { path: "GET /orders/*/invoice" }),
  "failing service": (mesh, choose) =>
    misbehave(mesh, choose("api", "stock", "shop"), { failingPath: "/" }),
  "hung service": (mesh, choose) => lock(mesh, choose("api", "stock")),
  crash(mesh, choose) {
    const name = choose<AppName>("db", "api", "stock");
    return { description: name, expected: { place: `default/${name}` }, undo: mesh.kill(name) };
  },
  "lost host"(mesh) {
    const [host] = mesh.hostsOf("db");
    host?.powerOff();
    const expected = { place: `host ${host?.name}` };
    return { description: "of db", expected, undo: () => host?.powerOn() };
  },
  denial(mesh, choose) {
    const name = choose<AppName>("api", "stock");
    const spec = { selector: { matchLabels: { app: name } }, action: "DENY", rules: [{}] };
    return harmfulChange(mesh, name, "AuthorizationPolicy", spec);
  },
  "injected delay"(mesh, choose) {
    const host = choose<AppName>("api", "stock");
    const fault = { delay: { fixedDelay: "800ms", percentage: { value: 100 } } };
    const spec = { hosts: [host], http: [{ fault, route: [{ destination: { host } }] }] };
    return harmfulChange(mesh, host, "VirtualService", spec);
  },
};
