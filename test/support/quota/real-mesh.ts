// Real agents and three real config servers over a real Consul, each in its own network namespace.
// Each agent is a gateway that responds by itself, so that no app needs CPU.
import { mkdtempSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
import type { ApplyResponse } from "#agent/api/operator/operator-api.ts";
import type { QuotasResponse } from "#agent/api/operator/quotas.ts";
import { SeededRandom } from "#agent/base/clock.ts";
import { startConsulServers } from "#test/bench/control/consul-servers.ts";
import { ownResolver } from "#test/bench/control/network.ts";
import { inLanes } from "#test/bench/control/prepared-mesh.ts";
import { RealHost } from "#test/bench/control/real-host.ts";
import { Server } from "#test/bench/control/server.ts";
import { raisePriority, tokenForAll } from "#test/bench/control/traffic-case.ts";
import { PublicDir } from "#test/support/base/public-dir.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import { GATEWAY_PORT, GatewayClient } from "./gateway-load.ts";
import { arrivals, pickHost, Tally } from "./load.ts";

const PATIENCE_MS = 60_000;

const resource = (apiVersion: string, kind: string, spec: object) => ({
  apiVersion,
  kind,
  metadata: { name: "api", labels: { app: "api" } },
  spec,
});

const DOCUMENTS = [
  resource("ironmesh.dev/v1", "Workload", {
    hostSelector: { matchLabels: { role: "web" } },
    serviceAccount: "web",
    process: { agent: true },
  }),
  resource("networking.istio.io/v1", "Gateway", {
    selector: { app: "api" },
    servers: [
      { port: { number: GATEWAY_PORT, name: "http", protocol: "HTTP" }, hosts: ["api.test"] },
    ],
  }),
  resource("networking.istio.io/v1", "VirtualService", {
    hosts: ["api.test"],
    gateways: ["api"],
    http: [{ directResponse: { status: 200 } }],
  }),
];

export class RealMesh {
  readonly hosts: RealHost[] = [];
  readonly #servers: readonly Server[];
  #clients: readonly GatewayClient[] = [];
  #runs = 0;

  private constructor(servers: readonly Server[]) {
    this.#servers = servers;
  }

  /** Call enterNamespaces() first. Everything ends with this process. */
  static async start(executable: string, count: number): Promise<RealMesh> {
    const place = new PublicDir("ironmesh-quota");
    process.on("exit", () => place.remove());
    const { directory } = place;
    const meshctl = place.copy(executable, "meshctl");
    ownResolver(directory);
    const stateDir = mkdtempSync(`${directory}/declared-`);
    const first = await new Server([meshctl], stateDir).start();
    await first.operate("POST", "/v1/apply?now=1", { documents: DOCUMENTS });
    await first.stop("SIGTERM");
    raisePriority();
    const { servers } = await startConsulServers(
      { name: "now", meshctl: [meshctl], directory },
      { stateDir },
    );
    const mesh = new RealMesh(servers);
    const token = await tokenForAll(servers[0], servers.length);
    await inLanes(count, 3, async () => {
      const host = new RealHost(
        `web-${mesh.hosts.length}`,
        { meshctl, directory, runtime: "true", app: "" },
        0,
      );
      mesh.hosts.push(host);
      await host.start(token, ["--access-log", "off"]);
    });
    mesh.#clients = mesh.hosts.map(({ machine }) => new GatewayClient(machine.address));
    return mesh;
  }

  /** The server that took the lead last. */
  leader(): Promise<Server> {
    const ledAt = ({ log }: Server): string =>
      log.split("\n").findLast((line) => line.includes("now leads the quotas")) ?? "";
    const latest = () =>
      this.#servers.filter(ledAt).sort((a, b) => (ledAt(a) < ledAt(b) ? 1 : -1))[0];
    return eventually("a server leads the quotas", latest, PATIENCE_MS);
  }

  /** Replaces the limit by a new one, and returns its name. */
  async limit(numbers: object): Promise<string> {
    const name = `run-${this.#runs++}`;
    const documents = [
      resource("ironmesh.dev/v1", "RateLimit", { limits: [{ name, scope: "MESH", ...numbers }] }),
    ];
    const { version } = await (this.#servers[0] as Server).operate<ApplyResponse>(
      "POST",
      "/v1/apply?now=1",
      { documents },
    );
    for (const host of this.hosts)
      await eventually(
        `${host.name} has the limit`,
        async () => ((await host.status())?.version ?? 0) >= version,
        PATIENCE_MS,
      );
    await this.leader();
    await setTimeout(1_000);
    return `default/api:${name}`;
  }

  /** Rejects unless every server, leader or not, reports this use. */
  async expectUsed(tokens: number): Promise<void> {
    for (const server of this.#servers)
      await eventually(
        `${server.url} reports ${tokens} used tokens`,
        async () => {
          const usage = await server
            .operate<QuotasResponse>("GET", "/v1/quotas")
            .catch(() => undefined);
          return usage?.rows[0]?.used === tokens || setTimeout(500, false);
        },
        PATIENCE_MS,
      );
  }

  /** Sends one request, and repeats it while no server leads. */
  status(host: number): Promise<number> {
    const client = this.#clients[host % this.hosts.length];
    return eventually(
      "a server decides",
      async () => {
        const status = await new Promise<number>((resolve) => client?.send(resolve));
        return status !== 503 && status;
      },
      PATIENCE_MS,
    );
  }

  /** Offers three times the `limit` per second. `disturb` runs after a third of the time. */
  async run(limit: number, seconds: number, disturb: () => Promise<unknown>): Promise<Tally> {
    await this.limit({ requests: limit });
    const random = new SeededRandom(1);
    const [tally, due, startMs] = [
      new Tally(limit),
      arrivals(3 * limit, random),
      performance.now(),
    ];
    const disturbed = setTimeout(seconds * 333).then(disturb);
    let responses = 0;
    const send = (atMs: number): void => {
      const client = this.#clients[pickHost("even", this.#clients.length, atMs, random)];
      tally.offer(atMs);
      client?.send((status) => {
        responses++;
        if (status !== 200) return;
        tally.admit(performance.now() - startMs);
      });
    };
    for (let atMs = 0; atMs < seconds * 1_000; atMs = performance.now() - startMs) {
      for (let count = due(atMs); count > 0; count--) send(atMs);
      await setTimeout(5);
    }
    await disturbed;
    await eventually(
      "every request has a response",
      () => responses === tally.offered,
      PATIENCE_MS,
    );
    return tally;
  }
}
