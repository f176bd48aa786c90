// A deterministic stand-in for one Consul server, with the part of the HTTP API that config servers
// use. Every acknowledged write is durable. Only the reads that servers watch have X-Consul-Index
// and can block. See https://developer.hashicorp.com/consul/api-docs
import type { Clock, Timer, Timers } from "#agent/base/clock.ts";
import { Catalog } from "./catalog.ts";
import { KeyValues } from "./key-values.ts";
import { durationMs, type Reply, requireKnown, success, unsupported } from "./reply.ts";

/** The default of `kv_max_value_size` and `txn_max_req_len`. */
const BODY_BYTES_MAX = 524_288;
const WAIT_MS_MAX = 600_000;
const TTL_MS_MIN = 10_000;
const TTL_MS_MAX = 86_400_000;
const LOCK_DELAY_MS_MAX = 60_000;
/** The endpoints whose path ends in a key, a name or an id. */
const NAMED = /^(\/v1\/(?:kv|session\/(?:renew|destroy)|catalog\/node|health\/service)\/)(.+)$/;

interface Request {
  readonly method: string;
  /** The path and query, or an absolute URL. */
  readonly url: string;
  readonly body: Buffer;
  /** Ends a blocking query like the end of its wait. */
  readonly signal: AbortSignal;
}
interface Response {
  status: number;
  headers: Record<string, string>;
  body: string;
}
type Query = Readonly<Record<string, string>>;

interface Session {
  readonly ID: string;
  readonly Name: string;
  readonly TTL: string;
  readonly lockDelayMs: number;
  expiry?: Timer;
}
interface BlockingQuery {
  respondIfChanged(): void;
  drop(): void;
}

export class SimulatedConsul {
  readonly #timers: Timers;
  readonly #keys: KeyValues;
  readonly #catalog = new Catalog();
  readonly #sessions = new Map<string, Session>();
  readonly #waiting = new Set<BlockingQuery>();
  /** The Raft index. As in Consul, not every index is a change. */
  #index = 1;

  constructor(deps: { readonly clock: Clock; readonly timers: Timers }) {
    this.#timers = deps.timers;
    this.#keys = new KeyValues(deps.clock);
  }

  /** Rejects only for a request that is not simulated, such as an unknown endpoint or parameter. */
  async respond({ method, url, body, signal }: Request): Promise<Response> {
    const { pathname, searchParams } = new URL(url, "http://consul");
    searchParams.delete("consistent"); // Every read is consistent.
    const query = Object.fromEntries(searchParams);
    const [, path = pathname, name = ""] = NAMED.exec(decodeURIComponent(pathname)) ?? [];
    if (method === "GET") return responseOf(await this.#get(path, name, query, signal));
    if (method !== "PUT") unsupported(`${method} ${path}`);
    return responseOf(this.#write((index) => this.#put(index, path, name, query, body)));
  }

  /**
   * Keeps the data, and starts each session's TTL anew with a new timer. Waiting queries never
   * settle, so the caller must close their connections.
   */
  restart(): void {
    for (const query of this.#waiting) query.drop();
    for (const session of this.#sessions.values()) this.#startTtl(session);
    this.#keys.clearLockDelays();
  }

  #get(path: string, name: string, query: Query, signal: AbortSignal): Reply | Promise<Reply> {
    const { filter, ...unfiltered } = query;
    switch (path) {
      case "/v1/kv/":
        if (!("keys" in query || "recurse" in query))
          return this.#block(query, signal, () => this.#keys.get(name));
        requireKnown(query, "keys", "recurse");
        return this.#keys.list(name, "keys" in query ? "keys" : "entries");
      case "/v1/catalog/services":
        return this.#block(query, signal, () => this.#catalog.services());
      case "/v1/catalog/nodes":
        return this.#block(unfiltered, signal, () => this.#catalog.nodes(filter));
      case "/v1/health/state/any":
        return this.#block(unfiltered, signal, () => this.#catalog.checks(filter));
      case "/v1/catalog/node/":
        requireKnown(query);
        return this.#catalog.servicesOn(name);
      case "/v1/health/service/":
        requireKnown(query);
        return this.#catalog.instances(name);
      default:
        return unsupported(`GET ${path}`);
    }
  }

  #put(index: number, path: string, name: string, query: Query, body: Buffer): Reply {
    requireKnown(query, ...(path === "/v1/kv/" ? ["acquire"] : []));
    const json = () => JSON.parse(body.toString());
    switch (path) {
      case "/v1/kv/":
        return sizeError(body) ?? this.#putKey(index, name, body.toString("base64"), query);
      case "/v1/txn":
        return sizeError(body) ?? this.#keys.transact(index, json());
      case "/v1/session/create":
        return this.#createSession(index, json());
      case "/v1/session/renew/":
        return this.#renewSession(name);
      case "/v1/session/destroy/":
        return this.#destroySession(index, name);
      case "/v1/catalog/register":
        return this.#catalog.register(index, json());
      case "/v1/catalog/deregister":
        return this.#catalog.deregister(index, json());
      default:
        return unsupported(`PUT ${path}`);
    }
  }

  #write(apply: (index: number) => Reply): Reply {
    const reply = apply(++this.#index);
    for (const query of this.#waiting) query.respondIfChanged();
    return reply;
  }

  #block(query: Query, signal: AbortSignal, read: () => Reply): Reply | Promise<Reply> {
    const { index = "0", wait = "300s", ...others } = query;
    requireKnown(others);
    const isNewer = (current = 0) => current > Number(index);
    const first = read();
    if (isNewer(first.index) || signal.aborted) return first;
    const { promise, resolve } = Promise.withResolvers<Reply>();
    const respond = (): void => {
      waiting.drop();
      resolve(read());
    };
    // Consul adds a random part of up to a sixteenth. The longest wait tests the client's timeout.
    const waitMs = (Math.min(durationMs(wait), WAIT_MS_MAX) * 17) / 16;
    const timer = this.#timers.after(waitMs, respond, 0);
    const waiting: BlockingQuery = {
      respondIfChanged: () => {
        const reply = read();
        if (isNewer(reply.changeIndex ?? reply.index)) respond();
      },
      drop: () => {
        timer.cancel();
        signal.removeEventListener("abort", respond);
        this.#waiting.delete(waiting);
      },
    };
    signal.addEventListener("abort", respond);
    this.#waiting.add(waiting);
    return promise;
  }

  #putKey(index: number, key: string, value: string, { acquire }: Query): Reply {
    if (acquire === undefined) {
      this.#keys.set(index, key, value);
      return success(true);
    }
    if (this.#keys.isLockDelayed(key)) return success(false);
    if (!this.#sessions.has(acquire)) return { status: 500, text: `invalid session "${acquire}"` };
    return success(this.#keys.acquire(index, key, value, acquire));
  }

  #createSession(index: number, fields: Query): Reply {
    const { Name = "", TTL = "", LockDelay = "15s", Behavior, ...others } = fields;
    requireKnown(others);
    if (Behavior !== "delete") unsupported(`the session behavior ${Behavior}`);
    if (durationMs(TTL) < TTL_MS_MIN || durationMs(TTL) > TTL_MS_MAX)
      return { status: 500, text: "Invalid Session TTL" };
    // Real ids are random, so these must not sort by age. An odd factor keeps them unique.
    const hash = (Math.imul(index, 0x9e3779b1) >>> 0).toString(16).padStart(8, "0");
    const ID = `${hash}-0000-0000-0000-000000000000`;
    const lockDelayMs = Math.min(durationMs(LockDelay), LOCK_DELAY_MS_MAX);
    const session = { ID, Name, TTL, lockDelayMs };
    this.#sessions.set(ID, session);
    this.#startTtl(session);
    return success({ ID });
  }

  #renewSession(id: string): Reply {
    const session = this.#sessions.get(id);
    if (session === undefined) return { status: 404, text: `Session id '${id}' not found` };
    this.#startTtl(session);
    return success([{ ID: id, Name: session.Name, TTL: session.TTL }]);
  }

  #destroySession(index: number, id: string): Reply {
    const session = this.#sessions.get(id);
    this.#sessions.delete(id);
    session?.expiry?.cancel();
    if (session !== undefined) this.#keys.deleteLockedBy(index, id, session.lockDelayMs);
    return success(true);
  }

  /** Consul expires a session after twice its TTL. */
  #startTtl(session: Session): void {
    const expire = () => this.#write((index) => this.#destroySession(index, session.ID));
    session.expiry?.cancel();
    session.expiry = this.#timers.after(2 * durationMs(session.TTL), expire, 0);
  }
}

const sizeError = ({ length }: Buffer): Reply | undefined =>
  length > BODY_BYTES_MAX
    ? { status: 413, text: `Request body(${length} bytes) too large` }
    : undefined;

const responseOf = ({ status, json, text = "", index }: Reply): Response => ({
  status,
  headers: {
    ...(json !== undefined && { "content-type": "application/json" }),
    ...(index !== undefined && { "x-consul-index": String(index) }),
  },
  body: json === undefined ? text : JSON.stringify(json),
});
