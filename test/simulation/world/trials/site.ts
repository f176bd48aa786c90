// One trial's copy of the service `web`, with a namespace, users and ports of its own, so that many
// trials share a mesh. The clients and the gateway run on vm0, and the versions on vm1 and vm2.
import { expect } from "bun:test";
import { PORTS } from "#test/simulation/world/calls.ts";
import type { Machine } from "#test/simulation/world/kernel/machine.ts";
import type { Process, Thread } from "#test/simulation/world/kernel/process.ts";
import type { Mesh } from "#test/simulation/world/mesh.ts";
import type { Place, Role } from "#test/simulation/world/place.ts";
import type { Socket } from "#test/simulation/world/runtime/net.ts";
import { ignore } from "#test/simulation/world/traffic/channel.ts";
import { resolve } from "#test/simulation/world/traffic/client.ts";
import { GUEST } from "#test/simulation/world/variants/documents.ts";
import {
  type AppState,
  type Arrival,
  type Exchange,
  type Script,
  SITE_PORTS,
  SiteApp,
  type Version,
} from "./site-app.ts";
import {
  type Address,
  HttpClient,
  inThread,
  type Response,
  TcpEcho,
  UdpEcho,
} from "./site-clients.ts";

/** `guest` is in another namespace. The last two have no agent, and call the gateway or vm1. */
export type User = "alice" | "bob" | "guest" | "gateway" | "plaintext";

export interface Target {
  /** Default: alice. */
  readonly as?: User;
  /** A name or an address. Default: the service `web`. */
  readonly to?: string;
  readonly port?: number;
}

export interface Request extends Target {
  /** Default: HTTP/1.1. `h2c` uses the same port. */
  readonly protocol?: "h2c" | "grpc";
  readonly authority?: string;
  /** Default: POST with a body, or else GET. */
  readonly method?: string;
  readonly path?: string;
  readonly headers?: Readonly<Record<string, string>>;
  /** The end of the header `x-call`. */
  readonly suffix?: string;
  readonly bytes?: number;
  readonly pauseMs?: number;
  readonly givesUpMs?: number;
  readonly app?: Script;
}

export interface Result extends Response, Omit<Exchange, "script"> {
  readonly request: Request;
  readonly body: string;
  readonly grpcStatus: number | undefined;
  readonly startMs: number;
  readonly ms: number;
  /** The last attempt that reached the app, and its version. */
  readonly seen: Arrival | undefined;
  readonly version: Version | undefined;
  readonly attempts: number;
}

const FIRST_PORT = 20_000;
/** A prime, so that it divides no size of a frame or window. */
const PERIOD_BYTES = 10_007;
const FIRST_UID = 2_000;
/** Every message begins with it and the namespace, so that plaintext is visible on the network. */
export const SITE_MARKER = "CLEARTEXT ";

export class Site implements Place, AppState {
  readonly mesh: Mesh;
  readonly namespace: string;
  readonly exchanges = new Map<string, Exchange>();
  readonly unready = new Set<Version>();
  readonly others: Arrival[] = [];
  readonly sockets = new Set<Socket>();
  readonly laterRepliesMs: number[] = [];
  readonly results: Result[] = [];
  /** The lines of the trace that name the namespace. */
  readonly lines: string[] = [];
  /** What the trial itself may have stored. */
  readonly applied: object[] = [];
  /** Whether a message has passed between two hosts unencrypted, and whether one must. */
  hasSentPlaintext = false;
  allowsPlaintext = false;
  readonly #index: number;
  readonly #apps = new Map<Version, Process>();
  readonly #units = new Map<Version, () => void>();
  readonly #users = new Map<User, { thread: Thread; client: HttpClient }>();
  readonly #addresses = new Map<string, string>();
  #messages = 0;

  constructor(mesh: Mesh, index: number) {
    this.mesh = mesh;
    this.#index = index;
    this.namespace = `trial-${index}`;
  }

  get nowMs(): number {
    return this.mesh.scheduler.nowMs;
  }

  sleep(ms: number): Promise<void> {
    return this.mesh.scheduler.sleep(ms);
  }

  appPort(port: number): number {
    return FIRST_PORT + 2 * SITE_PORTS.length * this.#index + SITE_PORTS.indexOf(port);
  }

  gatewayPort(port: number): number {
    return this.appPort(port) + SITE_PORTS.length;
  }

  runs(role: Role | "v3"): object {
    return { process: { uid: this.#uidOf(role) }, hosts: [this.machineOf(role).name] };
  }

  machineOf(role: Version | User): Machine {
    const { hosts, outside, appliances } = this.mesh;
    const others = { v1: hosts[1], v2: hosts[2], x1: appliances[0], x2: appliances[1] };
    if (role in others) return others[role as keyof typeof others] as Machine;
    return role === "gateway" || role === "plaintext" ? outside : (hosts[0] as Machine);
  }

  #uidOf(role: Version | User): number {
    if (role === "guest") return GUEST.uid;
    return FIRST_UID + 3 * this.#index + ["alice", "bob"].indexOf(role) + 1;
  }

  #spawn(role: Version | User, main: () => unknown): Process {
    const options = { argv: [role], uid: this.#uidOf(role), output: ignore };
    return this.machineOf(role).spawn(options, main);
  }

  /** It also starts after each boot. */
  startApp(version: Version): void {
    const start = (): void => {
      const app = this.#spawn(version, () => new SiteApp(version, this));
      this.#apps.set(version, app);
    };
    this.#units.set(version, start);
    this.machineOf(version).units.add(start);
    start();
  }

  /** Resolves when the agents have seen its connections end. */
  stopApp(version: Version): Promise<void> {
    this.machineOf(version).units.delete(this.#units.get(version) ?? ignore);
    this.#apps.get(version)?.exit(0);
    return this.sleep(200);
  }

  inApp(version: Version, task: () => unknown): Promise<unknown> {
    return inThread((this.#apps.get(version) as Process).main, (done) => done(task()));
  }

  stop(): void {
    for (const { thread } of this.#users.values()) thread.process.exit(0);
    for (const version of this.#apps.keys()) void this.stopApp(version);
  }

  #user(as: User = "alice"): { thread: Thread; client: HttpClient } {
    if (this.#users.get(as)?.thread.isAlive === false) this.#users.delete(as);
    return this.#users.getOrInsertComputed(as, () => {
      const thread = this.#spawn(as, ignore).main;
      return { thread, client: new HttpClient(thread) };
    });
  }

  resolve(name: string, as?: User): Promise<string | undefined> {
    return inThread(this.#user(as).thread, (done) => resolve(name).then(done));
  }

  async #addressOf({ as, to, port }: Target, usualPort: number): Promise<Address> {
    if (as === "gateway")
      return { host: this.machineOf("alice").address, port: this.gatewayPort(port ?? usualPort) };
    if (as === "plaintext")
      return { host: this.machineOf("v1").address, port: this.appPort(port ?? usualPort) };
    const name = to ?? `web.${this.namespace}.mesh`;
    const host = /^\d/.test(name)
      ? name
      : (this.#addresses.get(name) ?? (await this.resolve(name, as)));
    if (host === undefined) throw new Error(`${name} does not resolve`);
    this.#addresses.set(name, host);
    return { host, port: port ?? usualPort };
  }

  /** No two are equal, and each repeats only after a long period, so that a misplaced byte shows. */
  readonly #textOf = (bytes: number): Buffer => {
    let text = `${SITE_MARKER}${this.namespace} ${this.#messages++}`;
    for (let i = 0; text.length < Math.min(bytes, PERIOD_BYTES); i++) text += ` ${i}`;
    return Buffer.alloc(bytes, text.slice(0, PERIOD_BYTES));
  };

  async tcp(target: Target = {}): Promise<TcpEcho> {
    const to = await this.#addressOf(target, PORTS.tcp);
    return new TcpEcho(this.#user(target.as).thread, to, this.#textOf);
  }

  async udp(target: Target = {}): Promise<UdpEcho> {
    const to = await this.#addressOf(target, PORTS.udp);
    return new UdpEcho(this.#user(target.as).thread, to, this.#textOf);
  }

  /** Sends one message on a new TCP connection. Returns the version that echoed it, or the error. */
  async dial(target: Target = {}): Promise<string> {
    const connection = await this.tcp(target);
    const version = await connection.send();
    await connection.close();
    return version;
  }

  async request(request: Request = {}): Promise<Result> {
    const { protocol, path = "/", app: script = {}, pauseMs, givesUpMs } = request;
    const isGrpc = protocol === "grpc";
    const to = await this.#addressOf(request, isGrpc ? PORTS.grpc : PORTS.http);
    const body = this.#textOf(request.bytes ?? (isGrpc ? 50 : 0));
    if (isGrpc) body.writeUIntBE(body.length - 5, 0, 5);
    const id = `${SITE_MARKER}${this.namespace} ${this.#messages++}${request.suffix ?? ""}`;
    const exchange: Exchange = { script, arrivals: [], copies: [] };
    this.exchanges.set(id, exchange);
    const message = {
      ...{ path, body, pauseMs, givesUpMs },
      authority: request.authority ?? `${request.to ?? `web.${this.namespace}.mesh`}:${to.port}`,
      method: request.method ?? (body.length > 0 ? "POST" : "GET"),
      headers: {
        "x-call": id,
        ...(isGrpc && { "content-type": "application/grpc", te: "trailers" }),
        ...request.headers,
      },
    };
    const { client } = this.#user(request.as);
    const startMs = this.nowMs;
    const response = await (protocol
      ? client.sendHttp2(to, message)
      : client.sendHttp1(to, message));
    for (const arrival of exchange.arrivals)
      expect(arrival.body === body.toString("latin1"), "the app gets the whole body").toBe(true);
    const grpcStatus = response.headers["grpc-status"];
    const seen = exchange.arrivals.at(-1);
    const result = {
      ...{ ...response, ...exchange, request, startMs, seen },
      body: response.bytes.toString("latin1"),
      grpcStatus: grpcStatus === undefined ? undefined : Number(grpcStatus),
      ms: this.nowMs - startMs,
      version: seen?.version,
      attempts: exchange.arrivals.length,
    };
    this.results.push(result);
    const where = `${request.as ?? "alice"} ${message.method} ${path}`;
    const versions = exchange.arrivals.map(({ version }) => version);
    this.mesh.trace(
      "trial",
      `${this.#index}: ${where}: ${result.status} after ${Math.round(result.ms)} ms from [${versions}]`,
    );
    return result;
  }

  /** One after the other. */
  async repeat(count: number, request: Request | ((i: number) => Request) = {}): Promise<Result[]> {
    const results = [];
    for (let i = 0; i < count; i++)
      results.push(await this.request(typeof request === "function" ? request(i) : request));
    return results;
  }

  /** All at once. */
  burst(count: number, request: Request = {}): Promise<Result[]> {
    return Promise.all(Array.from({ length: count }, () => this.request(request)));
  }

  /** Starts a request at each interval, until `work` has ended. */
  async during<T>(
    work: Promise<T>,
    everyMs: number,
    request: Request = {},
  ): Promise<[T, Result[]]> {
    const results: Promise<Result>[] = [];
    let isOver = false;
    const ended = work.finally(() => {
      isOver = true;
    });
    for (; !isOver; await Promise.race([ended, this.sleep(everyMs)]))
      results.push(this.request(request));
    return [await ended, await Promise.all(results)];
  }

  /** Scrapes the agent on the role's host. */
  async scrape(role: Role): Promise<string> {
    const scraper = this.machineOf(role).spawn({ argv: ["curl"], uid: 0, output: ignore }, ignore);
    const { bytes } = await new HttpClient(scraper.main).sendHttp1(
      { host: "127.0.0.1", port: 15_020 },
      { authority: "localhost", method: "GET", path: "/metrics", headers: {}, body: Buffer.of() },
    );
    scraper.exit(0);
    return `${bytes}`;
  }

  /** Writes the documents in this namespace, unless they name another, and returns their file. */
  write(documents: readonly object[]): string {
    const path = `/root/${this.namespace}-${this.#messages++}.yaml`;
    const text = documents.map((one) => JSON.stringify(this.own(one))).join("\n---\n");
    this.mesh.outside.disk.install(path, text);
    this.applied.push(...documents.map((one) => this.own(one)));
    return path;
  }

  own(document: { metadata?: object }): object {
    return { ...document, metadata: { namespace: this.namespace, ...document.metadata } };
  }

  /** Stores the documents at once, and waits for the agents. */
  apply(...documents: object[]): Promise<string> {
    return this.mesh.require(`apply -f ${this.write(documents)} --now --yes --wait`);
  }
}
