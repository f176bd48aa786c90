// A config server with its stand-in agents, and the measurement of one event.
import { setTimeout } from "node:timers/promises";
import type { MeshStatus } from "#agent/api/operator/operator-api.ts";
import { share } from "#test/bench/measure.ts";
import type { Credentials } from "#test/support/server/config-server-client.ts";
import { hostName } from "./documents.ts";
import { copyState, inLanes, type PreparedMesh } from "./prepared-mesh.ts";
import { Server, type Usage, usedSince } from "./server.ts";
import { StandIn } from "./stand-in.ts";

/** One executable. */
export interface Contender {
  readonly name: "before" | "now";
  readonly meshctl: readonly string[];
  /** The parent of its state directories. */
  readonly directory: string;
}

export interface Cost extends Usage {
  /** Measured from the start of the event. 0 if no host got a version. */
  readonly ackP99Ms: number;
}

/**
 * An event is over after this long without a message. A server batches member changes for up to 1
 * ms a host.
 */
const quietMs = (hosts: number): number => 500 + Math.min(2_000, hosts);
const CURRENT_MAX_MS = 600_000;
const CONNECTS_AT_ONCE = 20;

export class Fleet {
  readonly server: Server;
  readonly mesh: PreparedMesh;
  readonly standIns = new Set<StandIn>();

  private constructor(server: Server, mesh: PreparedMesh) {
    this.server = server;
    this.mesh = mesh;
  }

  /** Resolves when all hosts that have joined are current. */
  static async start(contender: Contender, mesh: PreparedMesh): Promise<Fleet> {
    const server = new Server(contender.meshctl, copyState(mesh, contender.directory));
    return Fleet.connect(await server.start(), mesh);
  }

  /** Like `start`, with a server that is already running. */
  static async connect(server: Server, mesh: PreparedMesh): Promise<Fleet> {
    const fleet = new Fleet(server, mesh);
    await inLanes(mesh.hosts.length, CONNECTS_AT_ONCE, async (i) => {
      await fleet.add(i, mesh.hosts[i] as Credentials);
    });
    await fleet.settle();
    return fleet;
  }

  /** Connects a stand-in. Resolves at its first version. */
  async add(index: number, credentials: Credentials): Promise<StandIn> {
    const standIn = new StandIn(index, credentials, this.server, this.mesh.callsOf(index));
    this.standIns.add(standIn);
    await standIn.start();
    return standIn;
  }

  /** The server's resource usage from the start of `event` until all hosts are current. */
  async measure(event: () => Promise<unknown>): Promise<Cost> {
    const [before, startMs] = [this.server.usage, performance.now()];
    await event();
    const used = usedSince(before, await this.settle());
    const acks = [...this.standIns].map(({ ackedAtMs }) => ackedAtMs - startMs);
    const sorted = acks.filter((ms) => ms > 0).sort((a, b) => a - b);
    return { ...used, ackP99Ms: sorted.length === 0 ? 0 : share(sorted, 0.99) };
  }

  /**
   * Waits until the server is quiet and shows all hosts as current. Returns its usage before that
   * last status request.
   */
  async settle(): Promise<Usage> {
    const untilMs = performance.now() + CURRENT_MAX_MS;
    while (performance.now() < untilMs) {
      const sinceMs = performance.now();
      await setTimeout(quietMs(this.standIns.size));
      this.requireSessions();
      const isQuiet = () => [...this.standIns].every(({ messageAtMs }) => messageAtMs < sinceMs);
      if (!isQuiet()) continue;
      const { usage } = this.server;
      if ((await this.#isCurrent()) && isQuiet()) return usage;
    }
    throw new Error(`not all hosts are current after ${CURRENT_MAX_MS / 1_000} s`);
  }

  /** Throws if a stand-in has lost its session. */
  requireSessions(): void {
    for (const { failure } of this.standIns) if (failure !== undefined) throw new Error(failure);
  }

  async stop(): Promise<void> {
    for (const standIn of this.standIns) standIn.stop();
    await this.server.stop();
  }

  async #isCurrent(): Promise<boolean> {
    const { version, hosts } = await this.server.operate<MeshStatus>("GET", "/v1/status");
    const current = new Set(hosts.flatMap((one) => (one.ackedVersion === version ? one.name : [])));
    return [...this.standIns].every(({ index }) => current.has(hostName(index)));
  }
}
