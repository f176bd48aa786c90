// A mesh beside a cluster with Istio: one root, two intermediates, one trust domain, and STRICT on both sides.
// See docs/development/istio-lab.md.
import { type ChildProcess, execFileSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import { type Member, Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { ON_CONSUL, startConsul } from "#test/e2e/support/two-servers.ts";
import { enter, eventually } from "#test/support/hosts/hosts.ts";
import { Cluster, POD_UID, untilListening } from "#test/support/istio/cluster.ts";
import { ECHO_PORTS, FIRST_APP_PORT, type Outcomes } from "#test/support/istio/echo-protocols.ts";
import { stopProcess } from "#test/support/istio/machine.ts";
import type { Labels, PodMode } from "#test/support/istio/pod.ts";
import { ZTUNNEL } from "#test/support/istio/ztunnel.ts";
import { opensslCa } from "#test/support/security/openssl-ca.ts";

export interface LabOptions {
  /** Runs the agents and the config server under Deno. */
  readonly usesDeno?: boolean;
  /** Stores the mesh's configuration in Consul, so that a second server can start. */
  readonly usesConsul?: boolean;
  /** Turns istiod's ambient mode off, and with it HBONE and waypoints. */
  readonly hasOnlySidecars?: boolean;
  /** Further variables for ztunnel and pilot-agent. */
  readonly proxyEnv?: Labels;
}

/** The apps on the VMs, in the namespace `vms`. Each has the account and the service of its name. */
const VM_APPS = {
  ledger: { hosts: ["a", "b"], uid: 62_451, firstPort: FIRST_APP_PORT },
  reports: { hosts: ["b"], uid: 62_452, firstPort: FIRST_APP_PORT + 100 },
} as const;
type VmApp = keyof typeof VM_APPS;

export const TRUST_DOMAIN = ["--trust-domain", "cluster.local"];
const STRICT = `
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: { name: default, namespace: istio-system }
spec: { mtls: { mode: STRICT } }`;

/** The modes with mutual TLS. The namespace `shop` has a service and a pod named after each. */
export function meshedModes({ hasOnlySidecars }: LabOptions = {}): PodMode[] {
  if (hasOnlySidecars) return ["sidecar"];
  return ZTUNNEL ? ["sidecar", "sidecar-hbone", "ambient"] : ["sidecar", "sidecar-hbone"];
}

export const inShop = (service: string): string => `${service}.shop.svc.cluster.local`;

export class IstioLab {
  readonly mesh: Mesh;
  readonly cluster: Cluster;
  readonly #vmApps = new Map<string, ChildProcess>();
  #loadCount = 0;

  private constructor(mesh: Mesh, cluster: Cluster) {
    this.mesh = mesh;
    this.cluster = cluster;
  }

  /** Starts both sides with their apps. The cluster is not connected, and no service is exported. */
  static async up(options: LabOptions = {}): Promise<IstioLab> {
    let cacerts = "";
    const agentArgs = ["--workers", "2"];
    const serverArgs = [...TRUST_DOMAIN, ...(options.usesConsul ? ON_CONSUL : [])];
    const mesh = await Mesh.up({
      agentArgs,
      serverArgs,
      prepare: async (hosts, early) => {
        if (options.usesConsul) await startConsul(hosts);
        const root = opensslCa(hosts.directory);
        const state = early.stateOf("server");
        cacerts = opensslCa(hosts.directory, root, { key: "RSA" });
        const ownCa = opensslCa(hosts.directory, root);
        await early.meshctl("ca", "import", ownCa, "--state-dir", state, ...TRUST_DOMAIN);
        execFileSync("chown", ["-R", `${UID.server}:${UID.server}`, state]);
        if (options.usesDeno) for (const name of ["a", "b", "server"] as const) early.useDeno(name);
      },
    });
    let lab: IstioLab | undefined;
    try {
      await mesh.hosts.nodeProgram("test/support/istio/echo-client.ts");
      lab = new IstioLab(mesh, await Cluster.up(mesh.hosts, cacerts, !options.hasOnlySidecars));
      await lab.#addVmApps();
      await lab.#addPods(options);
      return lab;
    } catch (cause) {
      await (lab ?? mesh).down();
      throw cause;
    }
  }

  async #addVmApps(): Promise<void> {
    for (const app of ["ledger", "reports"] as const) {
      for (const host of VM_APPS[app].hosts) {
        await this.mesh.meshctl("host", "grant", "add", host, `vms/${app}`);
        await this.restartVmApp(app, host);
      }
    }
    await this.mesh.apply([STRICT, vmWorkload("ledger"), vmWorkload("reports")].join("\n---\n"));
  }

  async #addPods(options: LabOptions): Promise<void> {
    const { cluster } = this;
    cluster.proxyEnv = options.proxyEnv ?? {};
    const modes = meshedModes(options);
    for (const namespace of ["shop", "vms"]) await cluster.api.createNamespace(namespace);
    await cluster.api.apply(STRICT);
    if (modes.includes("ambient"))
      await cluster.addPod({ namespace: "istio-system", app: "ztunnel", mode: "ztunnel" });
    const deploy = async (app: string, mode: PodMode, serviceLabels = {}) => {
      await cluster.addService("shop", app, serviceLabels);
      await cluster.addPod({ namespace: "shop", app, mode });
    };
    await Promise.all([...modes, "plain" as const].map((mode) => deploy(mode, mode)));
    if (options.hasOnlySidecars) return;
    await Promise.all([
      deploy("reviews", ZTUNNEL ? "ambient" : "sidecar-hbone", {
        "istio.io/use-waypoint": "waypoint",
      }),
      cluster.addWaypoint("shop", "waypoint"),
    ]);
  }

  /** Connects the cluster with exactly the rights that the command prints. Returns the command's output. */
  async connect(): Promise<string> {
    const { api } = this.cluster;
    const command = [
      "cluster",
      "connect",
      "lab",
      "--namespace",
      "shop",
      "--export",
      "vms",
      "--cidr=10.244.0.0/16,10.96.0.0/16",
    ];
    const rbac = await this.mesh.meshctl(...command, "--print-rbac");
    await api.apply(rbac);
    const objects = Bun.YAML.parse(rbac) as { kind: string; metadata: Record<string, string> }[];
    const { namespace = "", name = "" } =
      objects.find(({ kind }) => kind === "ServiceAccount")?.metadata ?? {};
    const tokenFile = `${this.mesh.hosts.directory}/cluster-token`;
    writeFileSync(tokenFile, await api.createToken(namespace, name), { mode: 0o600 });
    const access = ["--api-server", api.url, "--token-file", tokenFile, "--ca-file", api.caFile];
    return this.mesh.meshctl(...command, ...access, "--now", "--yes");
  }

  /** Offers a VM's service to the pods, as `APP.vms.mesh`. */
  export(app: VmApp): Promise<void> {
    return this.mesh.apply(vmWorkload(app, { export: true }));
  }

  /** Stops the app if it runs, and starts it. It replies as `APP-HOST`. */
  async restartVmApp(app: VmApp, host: Member): Promise<void> {
    const { hosts } = this.mesh;
    const { uid, firstPort } = VM_APPS[app];
    const name = `${app}-${host}`;
    const running = this.#vmApps.get(name);
    if (running) await stopProcess(running, "SIGTERM");
    const command = ["node", `${hosts.directory}/echo-server.mjs`, name, `${firstPort}`];
    const child = hosts.spawn(host, command, { uid, log: name });
    this.#vmApps.set(name, child);
    await untilListening(child, `${hosts.directory}/${name}.log`);
  }

  /** The command prefix for a client: `vm` (`default/client` on host a), or a pod's name or app. */
  enter(client: string): readonly string[] {
    if (client === "vm") return enter(this.mesh.hosts.namespaceOf("a"), { uid: UID.client });
    return enter(this.cluster.pod(client).sandbox.netns, { uid: POD_UID });
  }

  /** Sends one request with each protocol. Returns each reply's first line or the error, by protocol. */
  async call(client: string, host: string): Promise<Record<string, string>> {
    const outcomes: Outcomes = JSON.parse(await runOrThrow([...this.#echoClient(client), host]));
    return Object.fromEntries(
      ECHO_PORTS.map(({ name }) => [name, Object.keys(outcomes[`${host} ${name}`] ?? {}).join()]),
    );
  }

  /** Sends requests with each protocol to each host. The returned function stops that. */
  async startLoad(client: string, hosts: readonly string[], everyMs: number) {
    const log = `load-${++this.#loadCount}`;
    const command = [...this.#echoClient(client), "--every", `${everyMs}`, ...hosts];
    const child = this.mesh.hosts.spawn("c", command, { uid: 0, log });
    const lines = () => this.mesh.log(log).trim().split("\n");
    await eventually(
      "the load runs",
      () => lines().length > hosts.length * ECHO_PORTS.length,
      30_000,
    );
    return async (): Promise<Outcomes> => {
      await stopProcess(child, "SIGINT");
      return JSON.parse(lines().at(-1) ?? "");
    };
  }

  down(): Promise<void> {
    this.cluster.down();
    return this.mesh.down();
  }

  #echoClient(client: string): readonly string[] {
    return [...this.enter(client), "node", `${this.mesh.hosts.directory}/echo-client.mjs`];
  }
}

function vmWorkload(name: VmApp, serviceFields: object = {}): string {
  const { hosts, uid, firstPort } = VM_APPS[name];
  const ports = ECHO_PORTS.map((port, index) => ({ ...port, targetPort: firstPort + index }));
  return JSON.stringify({
    apiVersion: "ironmesh.dev/v1",
    kind: "Workload",
    metadata: { name, namespace: "vms", labels: { app: name } },
    spec: {
      hosts,
      serviceAccount: name,
      process: { uid },
      services: [{ name, ports, ...serviceFields }],
    },
  });
}
