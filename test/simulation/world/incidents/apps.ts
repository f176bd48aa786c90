// The programs of a small shop: clients → gateway → shop → api → db, and shop → stock. The database
// speaks opaque TCP, and each instance of the API has a pool of connections to it.
import type { IncomingMessage, ServerResponse } from "node:http";
import { current } from "#test/simulation/world/kernel/process.ts";
import { http, net, type Socket } from "#test/simulation/world/runtime/net.ts";
import { ignore } from "#test/simulation/world/traffic/channel.ts";
import { resolve } from "#test/simulation/world/traffic/client.ts";

export const PORTS = { shop: 8_080, api: 8_081, stock: 8_082, db: 5_432, edge: 80 };
export type AppName = Exclude<keyof typeof PORTS, "edge">;
const POOL_SIZE = 4;
const USUAL_MS = { shop: 3, api: 5, stock: 8, db: 24 };

/** How an app misbehaves now. */
export interface Fault {
  readonly delayMs?: number;
  /** It reads each request, and responds only when this resolves. */
  readonly lock?: Promise<unknown>;
  /** It responds with 500 to the paths with this prefix. */
  readonly failingPath?: string;
}

export class Shop {
  readonly faults = new Map<AppName, Fault>();
  /** How long the API waits for a connection of its pool, and a client for a response. */
  timeouts = { poolMs: 2_000, clientMs: 5_000 };
  /** The mean number of the clients' requests in a second. */
  rate = 0;
  readonly results = { succeeded: 0, failed: 0 };

  async #work(name: AppName): Promise<void> {
    const thread = current();
    const { delayMs = 0, lock } = this.faults.get(name) ?? {};
    if (lock !== undefined)
      await new Promise((done) => lock.then(() => thread.post(() => done(0))));
    const spread = 0.5 + thread.process.random.unit() ** 3 * 2;
    await thread.sleep(delayMs + USUAL_MS[name] * spread);
  }

  serve(name: AppName): void {
    if (name === "db") {
      const respond = (socket: Socket) =>
        this.#work(name).then(() => socket.write("row".repeat(30)));
      net
        .createServer((socket) => socket.on("error", ignore).on("data", () => respond(socket)))
        .listen(PORTS.db);
      return;
    }
    const [agent, pool] = [new http.Agent({ keepAlive: true }), new Pool()];
    const statusOf = async (path: string): Promise<number> => {
      await this.#work(name);
      if (path.startsWith(this.faults.get(name)?.failingPath ?? "none")) return 500;
      if (name === "api" && path.startsWith("/items/"))
        return (await pool.query(this.timeouts.poolMs)) ? 200 : 503;
      return name === "shop" && path !== "/about" ? forward(agent, path) : 200;
    };
    const server = http.createServer(async (request: IncomingMessage, response: ServerResponse) =>
      response.writeHead(await statusOf(request.url ?? "")).end("page"),
    );
    server.keepAliveTimeout = 0;
    net
      .createServer((socket) => server.emit("connection", socket.on("error", ignore)))
      .listen(PORTS[name]);
  }

  /** Requests arrive at random, whether or not the earlier ones have ended. */
  async browse(gateway: string): Promise<never> {
    const thread = current();
    const unit = () => thread.process.random.unit();
    const agent = new http.Agent({ keepAlive: true });
    for (;;) {
      await thread.sleep((-1_000 * Math.log(1 - unit())) / (this.rate || 1));
      if (this.rate === 0) continue;
      const [draw, id] = [unit(), Math.floor(unit() * 1_000)];
      const [, path = "/about"] = PATHS.find(([share]) => draw < share) ?? [];
      void get(agent, gateway, PORTS.edge, path.replace("*", `${id}`), this.timeouts.clientMs).then(
        (status) => this.results[status === 200 ? "succeeded" : "failed"]++,
      );
    }
  }
}

/** With their cumulative shares. */
const PATHS = [
  [0.55, "/items/*"],
  [0.8, "/stock/*"],
  [0.9, "/orders/*/invoice"],
] as const;

const addresses = new WeakMap<object, Map<string, string>>();
async function addressOf(name: AppName): Promise<string> {
  const cache = addresses.getOrInsert(current(), new Map());
  const address = cache.get(name) ?? (await resolve(`${name}.default.mesh`));
  if (address !== undefined) cache.set(name, address);
  return address ?? "127.0.0.1";
}

async function forward(agent: InstanceType<typeof http.Agent>, path: string): Promise<number> {
  const next = path.startsWith("/stock/") ? "stock" : "api";
  const status = await get(agent, await addressOf(next), PORTS[next], path, Infinity);
  return status === 200 ? status : 502;
}

/** Resolves to the status, or to 0. */
function get(
  agent: InstanceType<typeof http.Agent>,
  host: string,
  port: number,
  path: string,
  timeoutMs: number,
): Promise<number> {
  const { promise, resolve: done } = Promise.withResolvers<number>();
  const request = http
    .request({ host, port, path, agent })
    .on("error", () => done(0))
    .on("close", () => done(0))
    .on("response", (response) => done(response.on("error", ignore).resume().statusCode ?? 0));
  request.end();
  const timer = timeoutMs < Infinity && current().after(timeoutMs, () => request.destroy());
  return promise.finally(() => timer && timer.cancel());
}

class Pool {
  readonly #idle: (Socket | undefined)[] = new Array(POOL_SIZE).fill(undefined);
  readonly #waiting = new Set<(isFree: boolean) => void>();

  async query(timeoutMs: number): Promise<boolean> {
    while (this.#idle.length === 0) if (!(await this.#wait(timeoutMs))) return false;
    let socket = this.#idle.pop();
    if (socket?.destroyed !== false)
      socket = net.connect({ host: await addressOf("db"), port: PORTS.db }).on("error", ignore);
    const { promise, resolve: done } = Promise.withResolvers<boolean>();
    const onClose = () => done(false);
    socket.once("data", () => done(true)).once("close", onClose);
    socket.write("select");
    const hasRow = await promise;
    this.#idle.push(socket.off("close", onClose));
    for (const wake of this.#waiting.values().take(1)) wake(true);
    return hasRow;
  }

  #wait(timeoutMs: number): Promise<boolean> {
    const { promise, resolve: wake } = Promise.withResolvers<boolean>();
    this.#waiting.add(wake);
    if (timeoutMs < Infinity) current().after(timeoutMs, () => wake(false));
    return promise.finally(() => this.#waiting.delete(wake));
  }
}
