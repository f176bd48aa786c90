// A GatewayMesh with UDP. Host `edge` serves the UDP ports of Gateways to external clients, and the
// apps behind it reply with their names.
import { UDP_BOUNDS, type UdpBounds } from "#agent/proxy/udp/udp-context.ts";
import { UdpPlane } from "#agent/proxy/udp/udp-plane.ts";
import {
  captured,
  MemoryCable,
  MemoryDatagrams,
  memoryFlowFile,
} from "#test/support/network/memory-datagrams.ts";
import { GATEWAY_WORKLOAD, GatewayMesh } from "./gateway-mesh.ts";

/** Services `one`, `two` and `three` with UDP port 53. */
const APPS = ["one", "two", "three"];
/** By port. Tests declare the workloads of the further ports. */
const REPLIES = [...APPS, "pool-0", "pool-1", "pool-2"];
const APP_PORT = 5_300;
const SERVERS = APPS.map(
  (name, i) => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: ${name}, labels: { app: ${name} } }
spec:
  hosts: [apps]
  serviceAccount: ${name}
  process: { user: ${name} }
  services: [{ name: ${name}, ports: [{ port: 53, targetPort: ${APP_PORT + i}, protocol: UDP }] }]
---
`,
).join("");

export class UdpGateway {
  readonly world: GatewayMesh;
  #gateway: UdpPlane;
  readonly #newGateway: () => UdpPlane;
  #apps: UdpPlane;
  readonly #newApps: () => UdpPlane;
  readonly #atGateway: MemoryDatagrams;
  /** The apps' agent closes this many of the next dials. */
  dialsToClose = 0;
  #replies: string[] = [];
  #isKilled = false;
  /**
   * Each app with the source address of the datagrams that it received. Another source port means
   * another flow.
   */
  readonly callers = new Set<string>();

  constructor(yaml: string, bounds: Partial<UdpBounds> = {}) {
    this.world = new GatewayMesh(SERVERS + yaml, []);
    const { client, server, clock } = this.world.mesh;
    const cable = new MemoryCable(clock);
    const file = memoryFlowFile();
    const flowFile: typeof file = {
      read: file.read,
      write: (bytes, offset) => {
        if (!this.#isKilled) file.write(bytes, offset);
      },
    };
    const planeOf = ({ plane }: typeof client, datagrams: MemoryDatagrams): UdpPlane =>
      new UdpPlane(
        { meshPort: 15_008, flowFile, bounds: { ...UDP_BOUNDS, ...bounds } },
        plane,
        datagrams,
      );
    this.#atGateway = new MemoryDatagrams(cable, "10.0.0.1");
    this.#newGateway = () => planeOf(client, this.#atGateway);
    this.#gateway = this.#newGateway();
    this.#newApps = () => planeOf(server, new MemoryDatagrams(cable, "10.0.0.2"));
    this.#apps = this.#newApps();
    server.network.listenMesh(15_008, {
      accept: (stream) =>
        this.dialsToClose-- > 0 ? stream.close() : this.#apps.acceptMesh(stream),
      identityOf: (name) => {
        const { view } = server.plane;
        const at = view?.tables.udpInboundByServerName(name);
        return view?.snapshot.workloads[at?.workload ?? -1]?.identity;
      },
    });
    const send = cable.send.bind(cable);
    cable.send = (sent) => {
      const [from = "", to = ""] = sent.path.split(">");
      const app = REPLIES[Number(to.split(":")[1]) - APP_PORT];
      if (app === undefined) return send(sent);
      this.callers.add(`${app} ${from}`);
      cable.deliver({ path: `${to}>${from}`, bytes: new TextEncoder().encode(app) });
    };
  }

  /** Replaces all resources but those of the apps. */
  use(yaml: string, gatewayWorkload = GATEWAY_WORKLOAD): void {
    this.world.use(gatewayWorkload + SERVERS + yaml);
    this.#gateway.swap();
    this.#apps.swap();
  }

  /** Replaces the gateway's UDP proxy, as the next process does. A killed one records nothing. */
  replace(how: "handOver" | "close" | "kill"): void {
    // The kernel closes a killed process's connections, and its timers stop.
    this.#isKilled = how === "kill";
    this.#gateway[how === "kill" ? "close" : how]();
    this.#isKilled = false;
    this.#gateway = this.#newGateway();
  }

  /** Ends the sessions at the apps' agent. */
  endSessions(): void {
    this.#apps.close();
    this.#apps = this.#newApps();
    this.pass(50);
  }

  /** Sends one datagram from a client. Returns the replies joined by commas, or `nothing`. */
  send(port: number, { from = "198.51.100.7", fromPort = 4_000, at = "10.0.0.1" } = {}): string {
    const datagram = captured({ address: from, port: fromPort }, { address: at, port }, "who?");
    this.#replies = [];
    this.#gateway.takeGateway({
      ...datagram,
      replySender: () => ({
        send: (bytes, start, end) => {
          const text = new TextDecoder().decode(bytes.subarray(start, end));
          this.#replies.push(`${from}:${fromPort} ${at}:${port} ${text}`);
          return true;
        },
      }),
    });
    this.pass(50);
    const way = `${from}:${fromPort} ${at}:${port} `;
    return this.#replies.map((one) => one.replace(way, "")).join() || "nothing";
  }

  pass(ms: number): void {
    this.world.mesh.clock.pass(ms);
    if (this.world.mesh.bugs.length > 0) throw this.world.mesh.bugs[0];
  }

  dropped(reason: string): number {
    return this.world.mesh.client.count("ironmesh_udp_dropped_total", { reason });
  }
}
