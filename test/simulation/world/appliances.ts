// Two machines without an agent behind one ServiceEntry, their faults, and what their HealthCheck
// promises (docs/tasks/health-checks.md).
import type { ServerResponse } from "node:http";
import type { Machine } from "./kernel/machine.ts";
import { APPLIANCES } from "./place.ts";
import { http, net } from "./runtime/net.ts";
import { ignore } from "./traffic/channel.ts";
import type { World } from "./world.ts";

const PROBERS = 3;
/** The variants' probes need at most 5 s. */
const DETECTION_MS = 7_000;
/** After a fault of a host, the probers are the usual ones again within this time. */
const SETTLED_MS = 20_000;
const CALL_EVERY_MS = 500;
const REMOVAL = /^[\d.]+ (\w+)\S*: .*"endpoint fails its health check".*"endpoint":"([\d.]+):7100/;

interface Fault {
  readonly fromMs: number;
  untilMs: number;
  /** The only host that cannot reach the appliance. Undefined: the appliance is unhealthy. */
  readonly blocked: Machine | undefined;
}

/** Only the first appliance has faults. */
export class Appliances {
  readonly #world: World;
  readonly #faults: Fault[] = [];
  /** The time of each address's latest probe. */
  readonly #probedMs = new Map<string | undefined, number>();
  /** The time of each appliance's latest call, by the client's address. */
  readonly #calledMs = new Map<string, number>();

  constructor(world: World) {
    this.#world = world;
  }

  start(): void {
    const { mesh } = this.#world;
    for (const machine of mesh.appliances)
      mesh.addProgram(machine, "root", () => {
        const probes = http
          .createServer()
          .on("request", (_, response) => this.#serveProbe(machine, response))
          .on("clientError", (_, socket) => socket.destroy());
        net
          .createServer({}, (socket) => probes.emit("connection", socket.on("error", ignore)))
          .listen(APPLIANCES.probePort);
        net
          .createServer({}, (socket) => {
            this.#onCall(machine, socket.remoteAddress);
            socket.on("error", ignore).end();
          })
          .listen(APPLIANCES.port);
      });
  }

  /** Makes the first appliance fail its probes, or only those of one host. All hosts call meanwhile. */
  async fail(ms: number, blocked?: Machine): Promise<void> {
    const fault = { fromMs: this.#world.nowMs, untilMs: Number.POSITIVE_INFINITY, blocked };
    this.#faults.push(fault);
    await this.#call(ms);
    fault.untilMs = this.#world.nowMs;
  }

  /** One prober cannot remove an endpoint for another host. */
  onLine(line: string): void {
    const [, host, address] = REMOVAL.exec(line) ?? [];
    if (host === undefined) return;
    const { mesh, nowMs } = this.#world;
    // A host's stored results last until it has started and queried the probers.
    const isRecent = ({ untilMs }: { untilMs: number }) => untilMs > nowMs - 4 * SETTLED_MS;
    const faults = address === mesh.appliances[0]?.address ? this.#faults.filter(isRecent) : [];
    if (faults.some(({ blocked }) => blocked === undefined)) return;
    const impaired = new Set(
      [...faults.map(({ blocked }) => blocked), ...this.#impairedHosts(4 * SETTLED_MS)].map(
        (one) => one?.name,
      ),
    );
    if (impaired.size < 2 && !impaired.has(host))
      this.#world.fail("health-check", `${host} skips ${address}, which is healthy`);
  }

  /** In the healed mesh, three hosts probe, and every host uses both appliances. */
  async checkAtRest(): Promise<void> {
    const world = this.#world;
    const { model, mesh } = world;
    if (!model.mayHold(0, ({ checksHealth }) => checksHealth)) return;
    await world.sleep(SETTLED_MS);
    const sinceMs = world.nowMs;
    await this.#call(30 * CALL_EVERY_MS);
    const hosts = mesh.hosts.filter((host) => !model.removed.has(host) && host.isOn);
    const probers = hosts.filter(({ address }) => (this.#probedMs.get(address) ?? 0) > sinceMs);
    const isChecked = model.mustHold(sinceMs, ({ checksHealth }) => checksHealth);
    if (probers.length > PROBERS || (isChecked && probers.length < Math.min(PROBERS, hosts.length)))
      world.fail("health-check", `${probers.length} of ${hosts.length} hosts probe at rest`);
    for (const { name, address } of hosts)
      for (const appliance of mesh.appliances)
        if ((this.#calledMs.get(`${appliance.name} ${address}`) ?? 0) < sinceMs)
          world.fail("health-check", `${name} does not use ${appliance.name} at rest`);
  }

  async #call(ms: number): Promise<void> {
    const world = this.#world;
    const connect = (): void =>
      void net
        .connect({ host: APPLIANCES.address, port: APPLIANCES.port })
        .on("error", ignore)
        .resume();
    for (let leftMs = ms; leftMs > 0; leftMs -= CALL_EVERY_MS) {
      const clients = world.mesh.hosts
        .filter(({ isOn }) => isOn)
        .map((host) => host.spawn({ argv: ["call"], uid: 0, output: ignore }, connect));
      await world.sleep(CALL_EVERY_MS);
      for (const client of clients) client.exit(0);
    }
  }

  #serveProbe(machine: Machine, response: ServerResponse): void {
    const { mesh, nowMs } = this.#world;
    const from = response.socket?.remoteAddress;
    this.#probedMs.set(from, nowMs);
    const faults = this.#faults.filter(({ untilMs }) => untilMs > nowMs);
    if (machine !== mesh.appliances[0]) response.end();
    else if (faults.some(({ blocked }) => blocked?.address === from)) response.destroy();
    else response.writeHead(faults.some(({ blocked }) => !blocked) ? 503 : 200).end();
  }

  /** New calls avoid an unhealthy endpoint, also without servers, and with one impaired host. */
  #onCall(machine: Machine, from: string | undefined): void {
    const { model, mesh, nowMs } = this.#world;
    this.#calledMs.set(`${machine.name} ${from}`, nowMs);
    const sinceMs = nowMs - DETECTION_MS;
    const isUnhealthy = this.#faults.some(
      ({ fromMs, untilMs, blocked }) => !blocked && fromMs < sinceMs && untilMs > nowMs,
    );
    if (machine !== mesh.appliances[0] || !isUnhealthy) return;
    const impaired = this.#impairedHosts(SETTLED_MS);
    if (impaired.size > 1 || [...impaired].some(({ address }) => address === from)) return;
    if (model.mustHold(sinceMs, ({ checksHealth }) => checksHealth))
      this.#world.fail("health-check", `${from} calls ${machine.name}, which fails its probes`);
  }

  #impairedHosts(withinMs: number): Set<Machine> {
    const { model, mesh, nowMs } = this.#world;
    // The others no longer hear a removed host.
    return new Set([
      ...model.removed.keys(),
      ...model.disruptions
        .filter(({ effect, untilMs }) => effect !== "none" && untilMs > nowMs - withinMs)
        .flatMap(({ machines }) => machines.filter((one) => mesh.hosts.includes(one))),
    ]);
  }
}
