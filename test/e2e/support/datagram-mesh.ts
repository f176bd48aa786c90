// Shared fixture of the UDP tests: a mesh (mesh.ts) with UDP services on host b and clients on host
// a.

import type { Forged } from "#test/e2e/programs/forge-datagram.ts";
import { ADDRESS, eventually } from "#test/support/hosts/hosts.ts";
import type { Remote } from "#test/support/hosts/remote.ts";
import type { DatagramsOptions } from "#test/support/hosts/remote-kit.ts";
import { type AccessLine, type Member, Mesh } from "./mesh.ts";
import { DATAGRAMS, UID } from "./ports.ts";

export interface FlowLine extends AccessLine {
  readonly protocol?: string;
  readonly upstream_cluster?: string;
  readonly datagrams_received?: number;
  readonly bytes_received?: number;
  readonly datagrams_sent?: number;
}

export type Replies = (number | string)[];

export class DatagramMesh {
  readonly mesh: Mesh;
  /**
   * `client` is a workload on a, `stranger` and `neighbour` are processes without a workload on a
   * and b, `app` is the server, and `outside` is on a host without an agent.
   */
  readonly client: Remote;
  readonly stranger: Remote;
  readonly neighbour: Remote;
  readonly app: Remote;
  readonly outside: Remote;
  readonly logs: { readonly vip4: string; readonly vip6: string };
  readonly names: { readonly vip4: string; readonly vip6: string };

  private constructor(parts: Pick<DatagramMesh, Part>) {
    this.mesh = parts.mesh;
    this.client = parts.client;
    this.stranger = parts.stranger;
    this.neighbour = parts.neighbour;
    this.app = parts.app;
    this.outside = parts.outside;
    this.logs = parts.logs;
    this.names = parts.names;
  }

  /** `addresses` overrides the default IPv4 service addresses of a and b. */
  static async up(
    backend: "iptables" | "nft",
    addresses?: Readonly<Record<Member, string>>,
    denoHost?: Member,
  ): Promise<DatagramMesh> {
    const mesh = await Mesh.up({
      agentArgs: ["--redirect", backend],
      addresses,
      underDeno: denoHost ? [denoHost] : [],
    });
    try {
      return new DatagramMesh(await setUp(mesh));
    } catch (cause) {
      for (const log of ["agent-a", "agent-b"]) console.error(log, mesh.log(log));
      await mesh.down();
      throw cause;
    }
  }

  down(): Promise<void> {
    return this.mesh.down();
  }

  send(remote: Remote, options: DatagramsOptions): Promise<Replies> {
    return remote.run((kit, o) => kit.datagrams(o), options);
  }
  /** Sends to the service `logs`. The default is one datagram of 64 bytes. */
  sendToLogs(remote: Remote, options: Partial<DatagramsOptions> = {}): Promise<Replies> {
    return this.send(remote, { host: this.logs.vip4, port: 514, sizes: [64], ...options });
  }
  untilEchoed(remote: Remote, options: Partial<DatagramsOptions> = {}): Promise<boolean> {
    const sendToLogs = (): Promise<Replies> =>
      this.sendToLogs(remote, { withinMs: 300, ...options });
    return eventually("a reply arrives", async () => (await sendToLogs()).length === 1, 20_000);
  }

  /** The number of datagrams that the app received, by source. */
  seenByApp(): Promise<[string, number][]> {
    return this.app.run((kit) => [...kit.counts]);
  }
  textsSeenByApp(): Promise<string[]> {
    return this.app.run((kit) => kit.texts);
  }
  /** How often a datagram came from another address or port than the one before. */
  sourceChanges(): Promise<number> {
    return this.app.run((kit) => kit.sources.length - 1);
  }
  forgetSeen(): Promise<void> {
    return this.app.run((kit) => {
      kit.counts.clear();
      kit.texts.length = 0;
      kit.sources.length = 0;
    });
  }

  dropped(host: Member, reason: string): Promise<number> {
    return this.mesh.metric(host, "ironmesh_udp_dropped_total", `reason="${reason}"`);
  }
  flowsOf(host: Member): FlowLine[] {
    return this.mesh
      .log(`agent-${host}`)
      .split("\n")
      .filter((line) => line.startsWith('{"start_time"'))
      .map((line) => JSON.parse(line) as FlowLine)
      .filter(({ protocol }) => protocol === "UDP");
  }

  /**
   * Waits for the access record of a flow to `cluster` with `received` datagrams of 64 bytes. On timeout the
   * error lists the last flows.
   */
  async endedFlow(host: Member, received: number, cluster: RegExp): Promise<FlowLine> {
    const isIt = (flow: FlowLine): boolean =>
      flow.datagrams_received === received &&
      flow.bytes_received === received * 64 &&
      cluster.test(flow.upstream_cluster ?? "");
    try {
      return await eventually(`the flow is logged on ${host}`, () => this.flowsOf(host).find(isIt));
    } catch (cause) {
      const last = JSON.stringify(this.flowsOf(host).slice(-4));
      throw new Error(`${(cause as Error).message}; the last flows: ${last}`);
    }
  }

  /**
   * Captures all UDP that crosses host c, the switch, during `work` and until `isWhole` holds.
   * Returns tcpdump's output with hex dumps.
   */
  async wireDuring(work: () => Promise<void>, isWhole: (wire: string) => boolean): Promise<string> {
    // Each packet takes a whole snapshot length, so the default buffer would hold only eight.
    const args = "tcpdump -i any -n -x -U --immediate-mode -s 65535 -B 65536 udp".split(" ");
    const log = `wire-${++this.#taps}`;
    const tap = this.mesh.hosts.spawn("c", args, { uid: 0, log });
    await eventually("tcpdump listens", () => this.mesh.log(log).includes("listening on"));
    await work();
    await eventually("tcpdump captures the datagrams", () => isWhole(this.mesh.log(log)));
    tap.kill();
    return this.mesh.log(log);
  }
  #taps = 0;

  /** Sends a datagram with a spoofed source from host c. */
  async forge(forged: Forged): Promise<void> {
    const { publicDir: files } = this.mesh.hosts;
    const program = await files.program(
      new URL("../programs/forge-datagram.ts", import.meta.url).pathname,
    );
    const command = [files.runtime, program, JSON.stringify(forged)];
    const { code, stderr } = await this.mesh.hosts.run("c", command, { uid: 0 });
    if (code !== 0) throw new Error(`not sent: ${stderr}`);
  }
}

type Part = "mesh" | "client" | "stranger" | "neighbour" | "app" | "outside" | "logs" | "names";

async function setUp(mesh: Mesh): Promise<Pick<DatagramMesh, Part>> {
  const [client, stranger, neighbour, app, outside, resolver] = await Promise.all([
    mesh.remote("a", UID.client),
    mesh.remote("a", UID.unmanaged),
    mesh.remote("b", UID.unmanaged),
    mesh.remote("b", UID.datagrams),
    mesh.remote("c", UID.outside),
    mesh.remote("b", 0),
  ]);
  await app.run((kit, port) => kit.echoDatagrams(port), DATAGRAMS.echo);
  await app.run((kit, port) => kit.echoDatagrams(port), DATAGRAMS.undeclared);
  await resolver.run((kit, address) => kit.serveNames(address, "192.0.2.77"), ADDRESS.b);
  await resolver.run(
    async (kit, address, port) => {
      const server = kit.createServer((socket) => socket.end("by TCP"));
      await new Promise<void>((resolve) => server.listen(port, address, resolve));
    },
    ADDRESS.b,
    DATAGRAMS.names,
  );
  await mesh.apply(WORKLOADS);
  const logs = await mesh.vipOf("logs.default.mesh");
  const names = await mesh.vipOf("names.default.mesh");
  return { mesh, client, stranger, neighbour, app, outside, logs, names };
}

const WORKLOADS = `
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: { name: logs }
spec:
  selector: { matchLabels: { app: logs } }
  mtls: { mode: STRICT }
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: logs, labels: { app: logs } }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${UID.datagrams} }
  services:
    - name: logs
      ports: [{ port: 514, targetPort: ${DATAGRAMS.echo}, protocol: UDP }]
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: names }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: 0 }
  services:
    - name: names
      ports:
        - { port: 53, targetPort: ${DATAGRAMS.names}, name: udp-dns }
        - { port: 53, targetPort: ${DATAGRAMS.names}, name: tcp-dns }
`;
