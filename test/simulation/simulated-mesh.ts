// Simulates one config server and its agents with their real code, but fake sockets, disks,
// signatures and time. The server's store and each agent's disk survive restarts. All randomness
// comes from the seed.
import { SUPPORTED_KINDS } from "#agent/api/kinds.ts";
import type { SignedManifest } from "#agent/api/session/session.ts";
import { SeededRandom } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { ok } from "#agent/base/result.ts";
import { ConfigApplier, isLower, type Position } from "#agent/control/config/applier.ts";
import type {
  CompiledSources,
  SnapshotStore,
  Sources,
} from "#agent/control/config/snapshot-store.ts";
import { ServerSession } from "#agent/control/session/server-session.ts";
import { compile } from "#agent/policy/compile/compile.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { Mesh } from "#registry/changes/mesh.ts";
import { Hub } from "#registry/push/hub.ts";
import { SqliteStore } from "#registry/store/sqlite.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { SimulatedNetwork } from "./simulated-network.ts";

const TRUST_DOMAIN = "mesh.test";
/**
 * A route name with this prefix and a host's name fails to compile on that host. This simulates a
 * compiler that is older than the server's.
 */
export const POISON = "poison-";

export class SimulatedMesh {
  readonly clock = new VirtualClock();
  readonly random: SeededRandom;
  readonly network: SimulatedNetwork;
  readonly agents: SimulatedAgent[];
  readonly #store = new SqliteStore({ path: ":memory:", epoch: 1, replaceEpoch: false });
  #server: { readonly hub: Hub; readonly mesh: Mesh } | undefined;

  private constructor(seed: number, agentCount: number) {
    this.random = new SeededRandom(seed);
    this.network = new SimulatedNetwork({ delayMaxMs: 40, duplicates: 0.01 }, this);
    this.agents = Array.from({ length: agentCount }, (_, i) => new SimulatedAgent(`vm-${i}`, this));
  }

  static async start(seed: number, agentCount: number): Promise<SimulatedMesh> {
    const world = new SimulatedMesh(seed, agentCount);
    for (const { host } of world.agents) await world.#admit(host);
    await world.startServer();
    for (const agent of world.agents) await agent.start();
    return world;
  }

  get hub(): Hub | undefined {
    return this.#server?.hub;
  }

  position(): Promise<Position> {
    return this.#store.position();
  }

  async #admit(host: string): Promise<void> {
    const atMs = this.clock.wallMs();
    const token = { secretSha256: host.padEnd(64, "-"), host, serviceAccounts: ["default/app"] };
    const more = { addresses: [`10.0.0.${host.slice(3)}`], createdBy: "test", createdAtMs: atMs };
    await this.#store.addToken({ ...token, ...more, expiresAtMs: atMs + 1_000 });
    const used = await this.#store.useToken({ ...token, atMs, observedAddress: undefined });
    if (!used.ok) throw new Error(used.error);
  }

  async startServer(): Promise<void> {
    if (this.#server !== undefined) return;
    const common = { clock: this.clock, log: SILENT_LOG };
    const signer = {
      sign: async (payload: string): Promise<SignedManifest> => ({
        payload,
        signature: "",
        certificates: [],
      }),
    };
    const hub = new Hub({ ...common, signer, timers: this.clock });
    const settings = {
      trustDomain: TRUST_DOMAIN,
      rootNamespace: "istio-system",
      outboundPolicy: "allow_any" as const,
    };
    const mesh = new Mesh({ settings }, { ...common, store: this.#store, hub });
    await mesh.open();
    this.#server = { hub, mesh };
    this.network.accept = (host, socket) => hub.connect({ host, remoteAddress: undefined }, socket);
  }

  /** Like kill -9: connections break, and committed writes persist. */
  stopServer(): void {
    this.network.accept = undefined;
    this.#server?.hub.close();
    this.#server = undefined;
  }

  /** Returns false if the server is down. Throws if it rejects the documents. */
  async apply(documents: readonly unknown[]): Promise<boolean> {
    const applied = await this.#server?.mesh.apply({ documents, user: "test", isDryRun: false });
    if (applied === undefined) return false;
    if (!applied.ok) throw new Error(JSON.stringify(applied.error));
    return true;
  }

  /** Advances time in small steps, and lets all promises settle between them. */
  async pass(ms: number): Promise<void> {
    for (let passed = 0; passed < ms; passed += STEP_MS) {
      this.clock.pass(STEP_MS);
      await settled();
    }
  }

  async close(): Promise<void> {
    for (const agent of this.agents) agent.stop();
    this.stopServer();
    await this.#store.close();
  }
}

const STEP_MS = 10;
const settled = (): Promise<void> => new Promise((resolve) => setImmediate(resolve));

/** One agent's disk, in memory. */
class MemoryDisk implements SnapshotStore {
  #stored: { readonly sources: Sources; readonly compiled: CompiledSources } | undefined;

  async save(sources: Sources, compiled: CompiledSources): Promise<void> {
    this.#stored = { sources, compiled };
  }
  async loadCompiled(): Promise<CompiledSources | undefined> {
    return this.#stored?.compiled;
  }
  async loadSources(): Promise<Sources | undefined> {
    return this.#stored?.sources;
  }
  async loadPorts() {
    return []; // simulated agents are never updated
  }
}

export class SimulatedAgent {
  readonly host: string;
  readonly #world: SimulatedMesh;
  readonly #disk = new MemoryDisk();
  #parts: { readonly plane: ConfigApplier; readonly session: ServerSession } | undefined;
  #ran: Position = { epoch: 0, version: 0 };
  /** Descriptions of violated invariants. */
  readonly faults: string[] = [];
  nacks = 0;

  constructor(host: string, world: SimulatedMesh) {
    this.host = host;
    this.#world = world;
  }

  get plane(): ConfigApplier | undefined {
    return this.#parts?.plane;
  }

  async start(): Promise<void> {
    if (this.#parts !== undefined) return;
    const { clock, random, network } = this.#world;
    const plane = new ConfigApplier(
      { host: this.host, slotFirst: 0, slotCapacity: 8_192 },
      {
        store: this.#disk,
        compile: (input) => {
          const isPoisoned = JSON.stringify(input.resources).includes(`${POISON}${this.host}.`);
          const compiled = compile(input);
          if (!isPoisoned) return compiled;
          this.nacks++;
          const problem = {
            path: "spec",
            reason: "not with this agent",
            severity: "error" as const,
          };
          return { ...compiled, problems: [problem] };
        },
        hostAddresses: () => [],
        clearSlots() {},
        onSnapshot: (snapshot) => this.#run(snapshot),
        log: SILENT_LOG,
      },
    );
    const session = new ServerSession(
      {
        host: this.host,
        agentVersion: "test",
        capabilities: () => SUPPORTED_KINDS,
        servers: ["https://server"],
      },
      {
        transport: network.transport(this.host),
        applier: plane,
        verifySigned: async ({ payload }) => ok(payload),
        clock,
        timers: clock,
        random,
        log: SILENT_LOG,
      },
    );
    this.#parts = { plane, session };
    await plane.bootCompiled();
    await plane.bootSources();
    session.start();
  }

  stop(): void {
    this.#parts?.session.stop();
    this.#parts = undefined;
  }

  #run(snapshot: Snapshot): void {
    const text = `${this.host}: ${this.#ran.epoch}.${this.#ran.version} then ${snapshot.epoch}.${snapshot.version}`;
    if (isLower(snapshot, this.#ran)) this.faults.push(`ran a lower version: ${text}`);
    if (snapshot.host.name !== this.host) this.faults.push(`ran another host's snapshot: ${text}`);
    this.#ran = snapshot;
  }
}
