// Real agents and three real config servers over a real Consul, each in its own network namespace.
// Each agent is a gateway that responds by itself, so that no app needs CPU.
import { mkdtempSync, readdirSync, readFileSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
import type { ApplyResponse } from "#agent/api/operator/operator-api.ts";
import type { QuotasResponse } from "#agent/api/operator/quotas.ts";
import { QUOTA_PATH } from "#agent/api/session/session.ts";
import { SeededRandom } from "#agent/base/clock.ts";
import { serverTls } from "#agent/control/client/server-tls.ts";
import { WebSocketTransport } from "#agent/control/session/websocket-transport.ts";
import { startConsulServers } from "#test/bench/control/consul-servers.ts";
import { ownResolver } from "#test/bench/control/network.ts";
import { inLanes } from "#test/bench/control/prepared-mesh.ts";
import { RealHost } from "#test/bench/control/real-host.ts";
import { Server } from "#test/bench/control/server.ts";
import { raisePriority, tokenForAll } from "#test/bench/control/traffic-case.ts";
import { PublicDir } from "#test/support/base/public-dir.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import { arrivals, pickHost, Tally } from "#test/support/quota/load.ts";
import { GREEDY, type Scenario, SETTLED_MS, worstShare } from "#test/support/quota/scenarios.ts";
import { GATEWAY_PORT, GatewayClient } from "./gateway-load.ts";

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
  readonly #directory: string;
  #clients: readonly GatewayClient[] = [];
  #runs = 0;

  private constructor(servers: readonly Server[], directory: string) {
    this.#servers = servers;
    this.#directory = directory;
  }

  /** Call enterNamespaces() first. Everything ends with this process. */
  static async start(executable: string, count: number): Promise<RealMesh> {
    const place = new PublicDir("ironmesh-bench-quota");
    process.on("exit", () => place.remove());
    const { directory } = place;
    const meshctl = place.copy(executable, "meshctl");
    ownResolver(directory);
    const stateDir = mkdtempSync(`${directory}/declared-`);
    const first = await new Server([meshctl], stateDir).start();
    await first.operate("POST", "/v1/apply", { documents: DOCUMENTS });
    await first.stop("SIGTERM");
    raisePriority();
    const { servers } = await startConsulServers(
      { name: "now", meshctl: [meshctl], directory },
      { stateDir },
    );
    const mesh = new RealMesh(servers, directory);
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
      "/v1/apply",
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

  /** `disturb` runs after a third of the time. The last host is the hoarder, if there is one. */
  async run(scenario: Omit<Scenario, "hosts">, disturb?: () => Promise<unknown>) {
    const { limit, shape, seconds, hasHoarder } = scenario;
    const name = await this.limit({ requests: limit });
    const hosts = this.#clients
      .slice(0, hasHoarder ? -1 : undefined)
      .map((client) => ({ client, offered: 0, admitted: 0 }));
    const random = new SeededRandom(1);
    const hoarder = hasHoarder ? await this.#connectHoarder() : undefined;
    const [tally, due, startMs] = [
      new Tally(limit),
      arrivals(scenario.offered, random),
      performance.now(),
    ];
    const disturbed = setTimeout(seconds * 333).then(disturb);
    let responses = 0;
    const send = (atMs: number): void => {
      const host = hosts[pickHost(shape, hosts.length, atMs, random)] as (typeof hosts)[number];
      tally.offer(atMs);
      host.offered += Number(atMs >= SETTLED_MS);
      host.client.send((status) => {
        responses++;
        if (status === 503) tally.unavailable++;
        if (status !== 200) return;
        tally.admit(performance.now() - startMs);
        host.admitted += Number(atMs >= SETTLED_MS);
      });
    };
    for (let atMs = 0; atMs < seconds * 1_000; atMs = performance.now() - startMs) {
      hoarder?.send(JSON.stringify([{ ...GREEDY, limit: name }]));
      for (let count = due(atMs); count > 0; count--) send(atMs);
      await setTimeout(5);
    }
    hoarder?.close();
    await disturbed;
    await eventually(
      "every request has a response",
      () => responses === tally.offered,
      PATIENCE_MS,
    );
    for (const host of this.hosts)
      tally.waited += await host.metric(`ironmesh_quota_waits_total{limit="${name}"`);
    return { tally, worstShare: worstShare(hosts, limit * (seconds - SETTLED_MS / 1_000)) };
  }

  /** Uses the last host's own certificate, as its root user could. */
  async #connectHoarder() {
    const { url, trustBundle: roots } = await this.leader();
    const state = `${this.#directory}/${this.hosts.at(-1)?.name}`;
    const read = (file: string) => JSON.parse(readFileSync(`${state}/${file}`, "utf8"));
    const own = read(
      `identities/${readdirSync(`${state}/identities`).find((name) => name.includes("host"))}`,
    );
    const tls = () => serverTls({ trustDomain: read("host.json").trustDomain, roots }, own);
    const { promise, resolve: onText, reject: onClose } = Promise.withResolvers<string>();
    const transport = new WebSocketTransport({ path: QUOTA_PATH, tls, hostAddresses: () => [] });
    const connection = transport.connect(url, { onText, onClose, onOpen() {}, onPong() {} });
    await promise;
    return connection;
  }
}
