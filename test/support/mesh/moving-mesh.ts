// Two hosts of moving-host.ts, with connections of each kind between their programs.
import { SeededRandom } from "#agent/base/clock.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { MemoryFabric, type MemoryNetworkConfig } from "#test/support/network/memory-network.ts";
import {
  type FixtureOptions,
  serverWith,
  service,
  snapshot,
  VIP,
  workload,
} from "./mesh-fixture.ts";
import { MovingHost } from "./moving-host.ts";

/**
 * `mesh`: between two agents. `outsider`: from a client without an agent. `stranger`: to a server
 * without one. `websocket`: a tunnel between two agents. `external_websocket`: a tunnel to a server
 * that the mesh does not know.
 */
export type Kind = "mesh" | "outsider" | "stranger" | "websocket" | "external_websocket";

const EXTERNAL: Partial<Record<Kind, { address: string; port: number }>> = {
  stranger: { address: "192.0.2.9", port: 5432 },
  external_websocket: { address: "192.0.2.9", port: 80 },
};

export interface Pair {
  readonly client: TextEnd;
  readonly app: TextEnd;
}

export const UPGRADE =
  "GET /chat HTTP/1.1\r\nhost: server\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n";
export const SWITCHED = "HTTP/1.1 101 X\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n";

export interface MovingMeshOptions extends FixtureOptions {
  readonly protocol?: "tcp" | "http";
  /** Data threads of each agent. Default 2. */
  readonly threads?: number;
  readonly isManaged?: boolean;
  readonly network?: Partial<MemoryNetworkConfig>;
}

export class MovingMesh {
  readonly clock = new VirtualClock();
  readonly fabric: MemoryFabric;
  readonly caller: MovingHost;
  readonly called: MovingHost;
  readonly #protocol: "tcp" | "http";
  readonly #accepted: TextEnd[] = [];

  constructor({
    protocol = "tcp",
    isManaged = true,
    threads = 2,
    ...given
  }: MovingMeshOptions = {}) {
    const random = new SeededRandom(given.seed ?? 1);
    const options = { sharesConnections: true, ...given };
    this.#protocol = protocol;
    this.fabric = new MemoryFabric(options.network ?? {}, { clock: this.clock, random });
    const ports = service().ports.map((port) => ({ ...port, protocol }));
    const calling = { workloads: [workload("client")], services: [service({ ports })] };
    this.caller = new MovingHost(this.fabric, snapshot("10.0.0.1", calling), options);
    this.called = new MovingHost(this.fabric, this.calledWith({}), options);
    for (const host of this.hosts) {
      host.isManaged = isManaged;
      host.threadCount = threads;
      host.start();
    }
    for (const [address, port] of [
      ["10.0.0.2", 8080],
      ["192.0.2.9", 5432],
      ["192.0.2.9", 80],
    ] as const)
      this.fabric
        .host(address)
        .listen(port, (stream) => this.#accepted.push(new TextEnd().attach(stream)));
  }

  get hosts(): readonly MovingHost[] {
    return [this.caller, this.called];
  }

  calledWith(changes: Partial<LocalWorkload>): Snapshot {
    return snapshot("10.0.0.2", serverWith({ protocol: this.#protocol }, changes));
  }

  /**
   * Returns when both programs have their connection. `early` runs right after the client's upgrade
   * request.
   */
  connect(kind: Kind, early?: (client: TextEnd) => void): Pair {
    const client =
      kind === "outsider"
        ? this.called.connect({ address: "10.0.0.2", port: 8080 }, "198.51.100.7")
        : this.caller.connect(EXTERNAL[kind] ?? { address: VIP, port: 80 });
    const isTunnel = this.#protocol === "http" && kind !== "stranger";
    if (isTunnel)
      client.send(kind in EXTERNAL ? UPGRADE.replace("server", "example.com") : UPGRADE);
    early?.(client);
    this.clock.until(() => this.#accepted.length > 0);
    const app = this.#accepted.pop() as TextEnd;
    if (isTunnel) {
      this.clock.until(() => app.text.endsWith("\r\n\r\n"));
      app.take();
      app.send(SWITCHED);
      this.clock.until(() => client.text.endsWith("\r\n\r\n"));
      client.take();
    }
    this.pass(20);
    return { client, app };
  }

  pass(ms: number): void {
    this.clock.pass(ms);
    const [bug] = this.hosts.flatMap(({ bugs }) => bugs);
    if (bug !== undefined) throw bug;
  }

  /**
   * Relays, window bytes, parked records and stored descriptors that the live processes still hold.
   */
  get leftovers(): number {
    return this.hosts.reduce((sum, { processes, store }) => {
      const { threads = [], parked } = processes.at(-1) ?? {};
      const held = threads.map(
        ({ plane, mover, muxBudget }) =>
          plane.openConnections + muxBudget.used + (mover?.isDrained === false ? 1 : 0),
      );
      return held.reduce((a, b) => a + b, sum + store.size + (parked?.size ?? 0));
    }, 0);
  }
}
