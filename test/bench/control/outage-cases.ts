// Measures servers at rest, restarted and lost, with stand-ins that behave as agents do.
import { setTimeout } from "node:timers/promises";
import type { ApplyResponse } from "#agent/api/operator/operator-api.ts";
import { both, type Fleets, type Results } from "./change-cases.ts";
import { startConsulServers } from "./consul-servers.ts";
import { route } from "./documents.ts";
import type { Figure } from "./figures.ts";
import { type Contender, Fleet } from "./fleet.ts";
import { cutFromConsul } from "./network.ts";
import type { PreparedMesh } from "./prepared-mesh.ts";
import { type Server, usedSince } from "./server.ts";
import type { StandIn } from "./stand-in.ts";

const REST_MS = 15_000;
/** An outage that lasts longer is reported with this time. */
const RECOVERY_MAX_MS = 45_000;
/** After all are current, late losses of sessions and failed requests still count for this long. */
const AFTERMATH_MS = 3_000;
const REQUEST_GAP_MS = 200;

/** Every stand-in pings once a second, and reports ten edges every five. */
export async function atRest(fleets: Fleets): Promise<Figure[]> {
  const results: Results<{ peak: number; rss: number; cpu: number }> = {};
  for (const [name, { server, standIns }] of fleets) {
    const peak = server.memory("VmHWM");
    for (const one of standIns) one.goLive();
    const before = server.usage;
    await setTimeout(REST_MS);
    const cpu = (100 * usedSince(before, server.usage).cpuMs) / REST_MS;
    results[name] = { peak, cpu, rss: server.memory("VmRSS") };
  }
  const name = "server at rest";
  return [
    { name: "server", measure: "peak RSS MB", ...both(results, (r) => r.peak) },
    { name, measure: "RSS MB", ...both(results, (r) => r.rss) },
    { name, measure: "CPU, % of a core", ...both(results, (r) => r.cpu) },
  ];
}

/** Kills the server and starts it again. A route changes at once, so no agent returns with the newest version. */
export async function restart(fleet: Fleet) {
  const { server } = fleet;
  const outage = new Outage(fleet, server);
  const { bytes } = server.usage;
  await server.stop();
  await server.start();
  const recovery = await outage.recover([server], performance.now());
  const used = server.usage;
  const perAgent = (value: number): number => value / fleet.standIns.size;
  return {
    ...recovery,
    peak: server.memory("VmHWM"),
    cpuMs: used.cpuMs,
    kb: perAgent(used.bytes - bytes) / 1_000,
  };
}

export function restartFigures(results: Results<Awaited<ReturnType<typeof restart>>>): Figure[] {
  const name = "restart";
  return [
    ...recoveryFigures(name, results),
    { name, measure: "KB per agent, both ways", ...both(results, (r) => r.kb) },
    { name, measure: "peak RSS MB", ...both(results, (r) => r.peak) },
    { name, measure: "server CPU ms", ...both(results, (r) => r.cpuMs) },
  ];
}

/**
 * Measures failover among three servers over one Consul. All agents start on the first, which is
 * killed. Then the server with the most agents freezes, and finally the one with the most agents
 * loses Consul. Each server returns before the next fails.
 */
export async function failover(contender: Contender, mesh: PreparedMesh): Promise<Figure[]> {
  const { servers, stop } = await startConsulServers(contender, mesh);
  const [first] = servers;
  const fleet = await Fleet.connect(first, mesh);
  const standIns = [...fleet.standIns];
  while (standIns.some(({ choice }) => choice.servers.length < servers.length))
    await setTimeout(200);
  const seatsOf = ({ url }: Server): number => standIns.filter((one) => one.url === url).length;
  const lose = async (name: string, fail: (server: Server) => void) => {
    const [lost = first] = servers.toSorted((a, b) => seatsOf(b) - seatsOf(a));
    const outage = new Outage(fleet, lost);
    fail(lost);
    const survivors = servers.filter((one) => one !== lost);
    const now = await outage.recover(survivors, performance.now());
    const fullest = (100 * Math.max(...survivors.map(seatsOf))) / standIns.length;
    const spread = { name, measure: "% of agents on the fuller survivor", now: fullest };
    return { lost, figures: [...recoveryFigures(name, { now }), spread] };
  };
  const killed = await lose("3 servers, one killed", (one) => one.signal("SIGKILL"));
  await killed.lost.start();
  const frozen = await lose("3 servers, one frozen", (one) => one.signal("SIGSTOP"));
  await frozen.lost.stop();
  await frozen.lost.start();
  const cut = await lose("3 servers, one without Consul", (one) => cutFromConsul(one.machine));
  await fleet.stop();
  await stop();
  return [killed, frozen, cut].flatMap(({ figures }) => figures);
}

type Recovery = Awaited<ReturnType<Outage["recover"]>>;

const recoveryFigures = (name: string, results: Results<Recovery>): Figure[] => [
  { name, measure: "all current, ms", ...both(results, (r) => r.currentMs) },
  { name, measure: "agents left behind", ...both(results, (r) => r.behind) },
  { name, measure: "new sessions in the busiest second", ...both(results, (r) => r.perSecond) },
  { name, measure: "healthy sessions lost", ...both(results, (r) => r.lost) },
  { name, measure: "failed operator requests", ...both(results, (r) => r.failed) },
  { name, measure: "slowest operator request, ms", ...both(results, (r) => r.slowestMs) },
];

let revisions = 1_000;

/** Tracks one outage. Create it just before the server fails. */
class Outage {
  readonly #standIns: readonly StandIn[];
  readonly #moving: number;
  readonly #sinceMs: number;
  #failed = 0;
  #slowestMs = 0;

  constructor({ standIns }: Fleet, lost: Server) {
    this.#standIns = [...standIns];
    // Parses the hashes now, because a real agent has done that long before.
    for (const one of standIns) void one.held.hashes;
    for (const one of standIns) one.goLive();
    this.#moving = this.#standIns.filter(({ url }) => url === lost.url).length;
    this.#sinceMs = performance.now();
  }

  /**
   * Changes a route, and waits until all agents have it. Meanwhile operators keep sending requests
   * to the survivors.
   */
  async recover(survivors: readonly Server[], startMs: number) {
    const done = new AbortController();
    const asking = survivors.map((server) => this.#keepAsking(server, done.signal));
    const [server] = survivors as [Server];
    const version = await this.#changeRoute(server, startMs);
    const countBehind = (): number =>
      this.#standIns.filter(({ url, held }) => !url || held.position.version < version).length;
    while (countBehind() > 0 && performance.now() - startMs < RECOVERY_MAX_MS) await setTimeout(20);
    const [currentMs, behind] = [performance.now() - startMs, countBehind()];
    await setTimeout(AFTERMATH_MS);
    done.abort();
    await Promise.all(asking);
    const opened = this.#standIns
      .flatMap(({ openedAtMs }) => openedAtMs.filter((atMs) => atMs > this.#sinceMs))
      .sort((a, b) => a - b);
    const inSecond = (atMs: number): number =>
      opened.filter((ms) => ms >= atMs && ms < atMs + 1_000).length;
    const without = this.#standIns.filter(({ url }) => url === undefined).length;
    return {
      currentMs,
      behind,
      failed: this.#failed,
      slowestMs: this.#slowestMs,
      perSecond: Math.max(0, ...opened.map(inSecond)) / survivors.length,
      lost: Math.max(0, opened.length + without - this.#moving),
    };
  }

  /**
   * Returns the new version, or Infinity if no apply succeeded in time. An overloaded server resets
   * requests, and each reset counts as failed.
   */
  async #changeRoute(server: Server, startMs: number): Promise<number> {
    const documents = [route(0, revisions++)];
    while (performance.now() - startMs < RECOVERY_MAX_MS) {
      try {
        return (await server.operate<ApplyResponse>("POST", "/v1/apply?now=1", { documents }))
          .version;
      } catch {
        this.#failed++;
        await setTimeout(REQUEST_GAP_MS);
      }
    }
    return Number.POSITIVE_INFINITY;
  }

  /** Each request has a new connection, so it competes with the agents for a handshake. */
  async #keepAsking(server: Server, signal: AbortSignal): Promise<void> {
    while (!signal.aborted) {
      const startMs = performance.now();
      await server.operate("POST", "/v1/login", {}, true).catch(() => this.#failed++);
      this.#slowestMs = Math.max(this.#slowestMs, performance.now() - startMs);
      await setTimeout(REQUEST_GAP_MS);
    }
  }
}
