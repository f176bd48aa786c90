// A client program: `client.js NAME GATEWAY_ADDRESS...`. It repeats its calls all the time. Each line
// of stdin is a Command, and gets one line with the failed calls.
import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import {
  type Connect,
  type Connection,
  grpc,
  page,
  postgres,
  redis,
  udp,
  WrongResponse,
} from "./connections.ts";

export type Command =
  /** Makes each call on `rounds` new connections, and also watches the usual traffic meanwhile. */
  | { readonly is: "judge"; readonly rounds: number }
  | { readonly is: "reconnect" }
  /** Sets the calls a second of each connection. Reports the failures since the last command. */
  | { readonly is: "rate"; readonly perSecond: number };

export interface Failure {
  readonly client: string;
  readonly service: string;
  readonly connection: "usual" | "new";
  readonly error: string;
}

interface Call {
  readonly service: string;
  /** A DNS name, or a gateway's address. */
  readonly host: string;
  readonly connect: Connect;
  /** The client replaces a connection after this many calls. */
  readonly callsMax: number;
}

const [, , client = "", ...gateways] = process.argv;
/** With less, a busy machine makes healthy calls fail. */
const TIMEOUT_MS = 5_000;
const ROUND_MS = 500;
const token = { authorization: `Bearer ${readFileSync("token", "utf8")}` };

const pooled = (service: string, connect: Connect): Call => ({
  service,
  host: `${service}.default.mesh`,
  connect,
  callsMax: Infinity,
});
function meshPage(url: string, expected: string, headers = {}): Call {
  const host = new URL(url).hostname;
  return {
    service: host.split(".")[0] ?? "",
    host,
    connect: page(url, expected, headers),
    callsMax: 100,
  };
}
const ingress = (service: string, connect: Connect): Call[] =>
  gateways.map((host) => ({ service, host, connect, callsMax: 8 }));

const CALLS: Record<string, readonly Call[]> = {
  frontend: [
    meshPage("http://web.default.mesh/api/1", "web-v[12] /items/1"),
    meshPage("http://web.default.mesh/api/2", "web-v[12] /items/2"),
    meshPage("http://web.default.mesh/items/2", "web-v2 /items/2", { "x-beta": "enabled" }),
    meshPage("http://orders.default.mesh/items/3", "orders /items/3", token),
    meshPage("http://catalog.store.mesh/items/4", "catalog /items/4"),
    meshPage("http://cart.default.mesh/items/4", "cart-v[12] /items/4"),
    meshPage("http://search.default.mesh/items/4", "search /items/4"),
    meshPage("http://reports.example.com/items/5", "reports /items/5"),
    meshPage("http://legacy.example.com/items/5", "legacy /items/5"),
    meshPage("http://partner.example.com/items/6", "partner /items/6"),
    pooled("stock", grpc("stock.default.mesh", 9000)),
    pooled("clock", udp(9123)),
    pooled("redis", redis(6379)),
    pooled("postgres", postgres),
  ],
  billing: Array.from({ length: 3 }, () => pooled("postgres", postgres)),
  browser: [
    ...ingress("web", page("http://shop.example.com/sale", "web-v[12] /items/7")),
    ...ingress("orders", page("https://shop.example.com/orders/3", "orders /items/3", token)),
    ...ingress("catalog", page("https://store.example.com:7443/catalog/4", "catalog /items/4")),
    ...ingress("catalog", page("https://blog.example.com:7443/items/8", "catalog /items/8")),
    ...ingress("payments", page("https://blog.example.com:7443/items/9", "payments /items/9")),
    ...ingress("partner", page("https://partner.example.com:7543/items/6", "partner /items/6")),
    ...ingress("stock", grpc("stock.example.com", 7090)),
    ...ingress("redis", redis(7379)),
    ...ingress("clock", udp(7123)),
  ],
};

let failures: Failure[] = [];
let perSecond = 0;

class Caller {
  readonly #call: Call;
  readonly #kind: Failure["connection"];
  #connection: Connection | undefined;
  /** Starts at random, so that the connections are not all replaced together. */
  #calls = Math.floor(Math.random() * 100);
  /** The pool of `billing` replaces a connection only on the command `reconnect`. */
  isLost = false;
  pending: Promise<void> | undefined;

  constructor(call: Call, kind: Failure["connection"]) {
    this.#call = call;
    this.#kind = kind;
  }

  call(): Promise<void> {
    this.pending ??= this.#record().finally(() => {
      this.pending = undefined;
    });
    return this.pending;
  }

  close(): void {
    this.#connection?.close();
    this.#connection = undefined;
  }

  async #record(): Promise<void> {
    // A call belongs to the period in which it began.
    const period = failures;
    const timeout = Promise.withResolvers<void>();
    const timer = setTimeout(() => timeout.reject(new Error("timeout")), TIMEOUT_MS);
    try {
      await Promise.race([this.#send(), timeout.promise]);
    } catch (error) {
      period.push({
        client,
        service: this.#call.service,
        connection: this.#kind,
        error: (error as Error).message,
      });
      if (!(error instanceof WrongResponse)) {
        this.close();
        this.isLost = client === "billing";
      }
    }
    clearTimeout(timer);
    if (++this.#calls % this.#call.callsMax === 0) this.close();
  }

  async #send(): Promise<void> {
    if (this.isLost) throw new Error("the pool lost its connection");
    if (this.#connection === undefined) {
      const [found] = await Bun.dns.lookup(this.#call.host, { family: 4, backend: "libc" });
      this.#connection ??= this.#call.connect(found?.address ?? "");
    }
    await this.#connection.call();
  }
}

const calls = CALLS[client] ?? [];
const callers = calls.map((call) => new Caller(call, "usual"));

async function repeat(): Promise<never> {
  for (;;) {
    if (perSecond > 0) for (const caller of callers) void caller.call();
    await Bun.sleep(((0.5 + Math.random()) * 1_000) / (perSecond || 10));
  }
}

async function callAnew(call: Call, round: number): Promise<void> {
  await Bun.sleep((round + Math.random()) * ROUND_MS);
  const caller = new Caller(call, "new");
  await caller.call();
  caller.close();
}

async function reconnect(caller: Caller): Promise<void> {
  await caller.pending;
  caller.close();
  caller.isLost = false;
  await caller.call();
}

async function run(command: Command): Promise<readonly Failure[]> {
  if (command.is === "rate") {
    perSecond = command.perSecond;
    return failures.splice(0);
  }
  const period: Failure[] = [];
  failures = period;
  await Promise.all(
    command.is === "reconnect"
      ? callers.map(reconnect)
      : calls.flatMap((call) =>
          Array.from({ length: command.rounds }, (_, round) => callAnew(call, round)),
        ),
  );
  failures = [];
  await Promise.all(callers.map(({ pending }) => pending));
  return period;
}

void repeat();
for await (const line of createInterface({ input: process.stdin }))
  console.log(JSON.stringify(await run(JSON.parse(line))));
