// Client for Consul's HTTP API (KV, sessions, transactions), built on the npm `consul` package.
// Adds a timeout to every request, cancellable blocking queries, and three failure kinds with a
// hint for the operator. No message contains the token. See
// https://developer.hashicorp.com/consul/api-docs
import { EventEmitter } from "node:events";
import { Agent as HttpAgent } from "node:http";
import { Agent as HttpsAgent } from "node:https";
import Consul from "consul";
import { messageOf } from "../../agent/base/errors.ts";

/**
 * A Consul server without a leader stalls a request for 7 s, then returns 500. This timeout fires
 * first and reports the same failure.
 */
export const REQUEST_TIMEOUT_MS = 5_000;
/** Wait time of a blocking query. Consul adds up to a sixteenth as jitter. */
export const BLOCKING_WAIT_MS = 30_000;
const BLOCKING_TIMEOUT_MS = BLOCKING_WAIT_MS * (1 + 1 / 16) + REQUEST_TIMEOUT_MS;
/** Limit on operations per transaction. */
export const TRANSACTION_OPERATIONS_MAX = 64;
const SOCKETS_MAX = 64;

export interface ConsulCredentials {
  readonly token?: string | undefined;
  /** PEM; default: the runtime's roots. */
  readonly caPem?: string | undefined;
}

export interface ConsulConfig {
  /** `http://HOST:PORT` or `https://HOST:PORT`. */
  readonly url: string;
  /** Called for each request, so that rotation needs no restart. If it throws, the request fails. */
  credentials?(): ConsulCredentials;
}

/**
 * A failed Consul request, of one of these kinds:
 * - `unreachable`: no response, or the server has no leader. The request may still have taken
 *   effect.
 * - `refused`: the token lacks permission.
 * - `unexpected`: a response that a supported Consul does not send.
 */
export class ConsulFailure extends Error {
  readonly is: "unreachable" | "refused" | "unexpected";
  /** A hint for the operator. */
  readonly hint: string;
  /** Consul responded, so other requests may still succeed. */
  readonly hasResponse: boolean;

  constructor(is: ConsulFailure["is"], message: string, hint: string, hasResponse = true) {
    super(message);
    this.is = is;
    this.hint = hint;
    this.hasResponse = hasResponse;
  }
}

export interface Entry {
  readonly key: string;
  readonly value: string;
  readonly modifyIndex: number;
  /** The session that holds the key's lock. */
  readonly session: string | undefined;
}

export interface Indexed<T> {
  readonly value: T;
  /** X-Consul-Index, to pass to the next blocking query. Undefined if the response has none. */
  readonly index: number | undefined;
}

export type KvOperation =
  | { readonly verb: "cas"; readonly key: string; readonly value: string; readonly index: number }
  | { readonly verb: "set"; readonly key: string; readonly value: string }
  | { readonly verb: "delete"; readonly key: string };

/** Cancels a blocking query in progress. */
export class Cancel {
  readonly emitter = Object.assign(new EventEmitter(), {
    includeResponse: true,
    canceled: false,
  });

  get isCancelled(): boolean {
    return this.emitter.canceled;
  }

  cancel(): void {
    this.emitter.canceled = true;
    this.emitter.emit("cancel");
  }
}

/** Types that the package's own declarations lack. */
export type Options = Readonly<Record<string, unknown>>;
export type Call = (options: Options) => Promise<unknown>;
interface WireResponse {
  readonly statusCode: number;
  readonly headers: { readonly [name: string]: string | undefined };
  readonly body: unknown;
}

export class ConsulClient {
  /** The configured URL, for messages. It contains no secret. */
  readonly url: string;
  readonly #credentials: () => ConsulCredentials;
  #current: { readonly credentials: ConsulCredentials; readonly consul: Consul };
  /** The connection pool of each CA. Requests in progress keep using an earlier one. */
  readonly #agents = new Map<string | undefined, HttpAgent>();

  /** Throws if the URL is invalid, or if `credentials` throws. */
  constructor({ url, credentials = () => ({}) }: ConsulConfig) {
    this.url = url;
    this.#credentials = credentials;
    this.#current = this.#connect(credentials());
  }

  #connect(credentials: ConsulCredentials) {
    const { hostname, port, protocol } = parseConsulUrl(this.url);
    const { token, caPem } = credentials;
    const secure = protocol === "https:";
    const ca = secure && caPem !== undefined ? { ca: caPem } : {};
    const pool = { keepAlive: true, maxSockets: SOCKETS_MAX, ...ca };
    const agent = this.#agents.get(caPem) ?? new (secure ? HttpsAgent : HttpAgent)(pool);
    this.#agents.set(caPem, agent);
    // In its default mode, a restarted Consul answers while it replays its log, and so returns any
    // earlier state: a deleted policy, or a catalog without a service.
    const defaults = { consistent: true, ...(token === undefined ? {} : { token }) };
    return {
      credentials,
      consul: new Consul({ host: hostname, port, secure, agent, defaults, ...ca }),
    };
  }

  /** The package's client for the current credentials. Throws ConsulFailure. */
  get #consul(): Consul {
    try {
      const [now, before] = [this.#credentials(), this.#current.credentials];
      if (now.token !== before.token || now.caPem !== before.caPem)
        this.#current = this.#connect(now);
      return this.#current.consul;
    } catch (cause) {
      const message = `cannot read the credentials for Consul at ${this.url}: ${messageOf(cause)}`;
      throw new ConsulFailure("refused", message, "repair the file; no restart is needed", false);
    }
  }

  /**
   * Reads one key. With `blocking`, waits until the key changes past that index, or for
   * BLOCKING_WAIT_MS.
   */
  async getKey(key: string, blocking?: Blocking): Promise<Indexed<Entry | undefined>> {
    const { kv } = this.#consul;
    return await this.#indexed(
      "read",
      kv.get.bind(kv) as unknown as Call,
      { key },
      blocking,
      entryOf,
    );
  }

  /**
   * Reads every entry under a prefix. Consul silently omits entries that the token may not read.
   */
  async getBelow(key: string, blocking?: Blocking): Promise<Indexed<readonly Entry[]>> {
    const { kv } = this.#consul;
    const options = { key, recurse: true };
    return await this.#indexed(
      "read",
      kv.get.bind(kv) as unknown as Call,
      options,
      blocking,
      (body): readonly Entry[] =>
        Array.isArray(body) ? body.flatMap((item) => entryOf(item) ?? []) : [],
    );
  }

  /** The values of these keys, in one read-only transaction. Missing keys are left out. 1 to TRANSACTION_OPERATIONS_MAX keys. */
  async getKeys(keys: readonly string[]): Promise<ReadonlyMap<string, string>> {
    // The verb `get` would fail the whole transaction for one missing key.
    const body = keys.map((key) => ({ KV: { Verb: "get-tree", Key: key } }));
    const done = await this.#transaction(body).catch((cause: unknown) => {
      throw this.#failure("read", cause);
    });
    const results = fieldOf(done, "Results");
    return new Map(
      (Array.isArray(results) ? results : [])
        .flatMap((result) => entryOf(fieldOf(result, "KV")) ?? [])
        .filter(({ key }) => keys.includes(key))
        .map(({ key, value }) => [key, Buffer.from(value, "base64").toString()]),
    );
  }

  /** Lists the key names under a prefix. */
  async keysBelow(key: string): Promise<readonly string[]> {
    const { kv } = this.#consul;
    try {
      const keys: unknown = await (kv.keys.bind(kv) as unknown as Call)({
        key,
        timeout: REQUEST_TIMEOUT_MS,
      });
      return Array.isArray(keys) ? keys.map(String) : [];
    } catch (cause) {
      if (statusOf(cause) === 404) return [];
      throw this.#failure("list keys", cause);
    }
  }

  async putKey(key: string, value: string): Promise<void> {
    await this.#plain("write", this.#consul.kv.set.bind(this.#consul.kv) as unknown as Call, {
      key,
      value,
    });
  }

  /**
   * Acquires a lock and sets its value; the holder may call it again. False: another session holds
   * the lock, or its lock delay has not passed.
   */
  async acquire(key: string, value: string, session: string): Promise<boolean> {
    const { kv } = this.#consul;
    const options = { key, value, acquire: session };
    // The package returns `undefined`, not false, if the lock is not acquired.
    return (await this.#plain("lock", kv.set.bind(kv) as unknown as Call, options)) === true;
  }

  /**
   * Creates a session and returns its id. `ttlMs` must be at least 10 s; Consul takes up to twice
   * that to expire it. With `delete`, its locked keys are deleted when it ends.
   */
  async createSession(options: {
    readonly name: string;
    readonly ttlMs: number;
    readonly behavior: "release" | "delete";
  }): Promise<string> {
    const { session } = this.#consul;
    const made = await this.#plain(
      "create a session",
      session.create.bind(session) as unknown as Call,
      {
        name: options.name,
        ttl: `${Math.ceil(options.ttlMs / 1000)}s`,
        behavior: options.behavior,
        lockdelay: "1s",
      },
    );
    const id = fieldOf(made, "ID");
    if (typeof id !== "string") throw this.#unexpected("a session without an id");
    return id;
  }

  /** False: the session has expired, and its locks are lost. */
  async renewSession(id: string): Promise<boolean> {
    const { session } = this.#consul;
    try {
      await (session.renew.bind(session) as unknown as Call)({ id, timeout: REQUEST_TIMEOUT_MS });
      return true;
    } catch (cause) {
      if (statusOf(cause) === 404) return false;
      throw this.#failure("renew a session", cause);
    }
  }

  async destroySession(id: string): Promise<void> {
    const { session } = this.#consul;
    await this.#plain("end a session", session.destroy.bind(session) as unknown as Call, { id });
  }

  /**
   * Runs up to TRANSACTION_OPERATIONS_MAX operations atomically and resolves with the index of the
   * write. Undefined: a `cas` found a different index.
   */
  async transact(operations: readonly KvOperation[]): Promise<number | undefined> {
    const body = operations.map((operation) => ({ KV: wireOf(operation) }));
    try {
      const done = await this.#transaction(body);
      const results = fieldOf(done, "Results");
      const index = fieldOf(
        fieldOf(Array.isArray(results) ? results[0] : undefined, "KV"),
        "ModifyIndex",
      );
      // A transaction that only deletes returns no index.
      return typeof index === "number" ? index : 0;
    } catch (cause) {
      // Consul also returns 409 when an ACL denies an operation. Only the body distinguishes the
      // two.
      if (statusOf(cause) === 409 && !errorsOf(cause).some((what) => /denied/i.test(what)))
        return undefined;
      throw this.#failure("write in a transaction", cause);
    }
  }

  close(): void {
    for (const agent of this.#agents.values()) agent.destroy();
  }

  /**
   * Sends `body` as JSON to a path below `/v1`. The package's own calls silently drop the fields
   * that they do not know, such as a check's output and a service's weights.
   */
  async put(what: string, path: string, body: object): Promise<void> {
    const consul = this.#consul as unknown as { _put: Call };
    const { token } = this.#current.credentials;
    const headers = token === undefined ? {} : { "x-consul-token": token };
    await this.#plain(what, consul._put.bind(consul), { path, headers, type: "json", body });
  }

  /** Runs any other read of the package, with this client's timeout and failure mapping. */
  async query<T>(
    what: string,
    pick: (consul: Consul) => Call,
    options: Options,
    { read, blocking }: { read(body: unknown): T; readonly blocking?: Blocking },
  ): Promise<Indexed<T>> {
    return await this.#indexed(what, pick(this.#consul), options, blocking, read);
  }

  async #transaction(body: readonly unknown[]): Promise<unknown> {
    const { transaction } = this.#consul;
    type Create = (list: readonly unknown[], options: Options) => Promise<unknown>;
    const create = transaction.create.bind(transaction) as unknown as Create;
    return await create(body, { timeout: REQUEST_TIMEOUT_MS });
  }

  async #plain(what: string, call: Call, options: Options): Promise<unknown> {
    try {
      return await call({ ...options, timeout: REQUEST_TIMEOUT_MS });
    } catch (cause) {
      throw this.#failure(what, cause);
    }
  }

  async #indexed<T>(
    what: string,
    call: Call,
    options: Options,
    blocking: Blocking | undefined,
    read: (body: unknown) => T,
  ): Promise<Indexed<T>> {
    const cancel = blocking?.cancel ?? new Cancel();
    const isBlocking = blocking !== undefined && blocking.index > 0;
    try {
      const reply = await call({
        ...options,
        ctx: cancel.emitter,
        timeout: isBlocking ? BLOCKING_TIMEOUT_MS : REQUEST_TIMEOUT_MS,
        ...(isBlocking
          ? { index: String(blocking.index), wait: `${BLOCKING_WAIT_MS / 1000}s` }
          : {}),
      });
      const [response, body] = reply as [WireResponse, unknown];
      const index = Number(response.headers["x-consul-index"]);
      return { value: read(body), index: Number.isSafeInteger(index) ? index : undefined };
    } catch (cause) {
      throw this.#failure(what, cause);
    }
  }

  #failure(what: string, cause: unknown): ConsulFailure {
    if (cause instanceof ConsulFailure) return cause;
    const status = statusOf(cause);
    const at = `Consul at ${this.url}`;
    if (status === undefined || status >= 500 || status === 429) {
      const why = status === undefined ? describeNetworkError(cause) : `it answered ${status}`;
      return new ConsulFailure(
        "unreachable",
        `${at} cannot be reached or has no leader (${why})`,
        "start Consul, or repair the network to it; the mesh's traffic is unaffected",
        status !== undefined,
      );
    }
    if (status === 401 || status === 403 || errorsOf(cause).some((e) => /denied/i.test(e))) {
      return new ConsulFailure(
        "refused",
        `${at} refuses to ${what}: the token lacks permission (${status})`,
        "give the server's Consul token the rights that /usr/share/doc/ironmesh/docs/operations/consul.md lists, and name its file in --consul-token-file",
      );
    }
    return this.#unexpected(`${status} when asked to ${what}`);
  }

  #unexpected(what: string): ConsulFailure {
    return new ConsulFailure(
      "unexpected",
      `Consul at ${this.url} answered ${what}`,
      "check that this address is Consul's HTTP API, and see Consul's log",
    );
  }
}

export interface Blocking {
  /** The index of the previous response. 0 returns immediately. */
  readonly index: number;
  readonly cancel: Cancel;
}

/**
 * Parses --consul-address, or throws with a hint. Rejects userinfo, paths and queries, because a
 * secret there would be logged.
 */
export function parseConsulUrl(text: string): { hostname: string; port: number; protocol: string } {
  const url = URL.canParse(text) ? new URL(text) : undefined;
  const isPlain =
    url !== undefined &&
    (url.protocol === "http:" || url.protocol === "https:") &&
    url.username === "" &&
    url.password === "" &&
    url.search === "" &&
    url.hash === "" &&
    url.pathname === "/";
  if (!isPlain) {
    throw new Error(
      "--consul-address: write http://HOST:PORT or https://HOST:PORT and nothing else; the token goes into a file (--consul-token-file)",
    );
  }
  const standard = url.protocol === "https:" ? 443 : 80;
  // A bracketed IPv6 address is dialled without its brackets.
  const hostname = url.hostname.replace(/^\[(.*)\]$/, "$1");
  return { hostname, port: url.port === "" ? standard : Number(url.port), protocol: url.protocol };
}

const wireOf = (operation: KvOperation) => ({
  Verb: operation.verb,
  Key: operation.key,
  ...("value" in operation
    ? { Value: Buffer.from(operation.value, "utf8").toString("base64") }
    : {}),
  ...(operation.verb === "cas" ? { Index: operation.index } : {}),
});

function entryOf(item: unknown): Entry | undefined {
  const key = fieldOf(item, "Key");
  const modifyIndex = fieldOf(item, "ModifyIndex");
  if (typeof key !== "string" || typeof modifyIndex !== "number") return undefined;
  const value = fieldOf(item, "Value");
  const session = fieldOf(item, "Session");
  return {
    key,
    modifyIndex,
    value: typeof value === "string" ? value : "",
    session: typeof session === "string" ? session : undefined,
  };
}

function fieldOf(value: unknown, name: string): unknown {
  return typeof value === "object" && value !== null
    ? new Map(Object.entries(value)).get(name)
    : undefined;
}

function statusOf(cause: unknown): number | undefined {
  const response = cause instanceof Error && "response" in cause ? cause.response : undefined;
  const status = fieldOf(response, "statusCode");
  return typeof status === "number" ? status : undefined;
}

/** Consul's per-operation error messages for a failed transaction. They contain no values. */
function errorsOf(cause: unknown): readonly string[] {
  const response = cause instanceof Error && "response" in cause ? cause.response : undefined;
  const errors = fieldOf(fieldOf(response, "body"), "Errors");
  return Array.isArray(errors) ? errors.map((error) => String(fieldOf(error, "What"))) : [];
}

/** Describes a network error, such as ECONNREFUSED. Never includes the request. */
function describeNetworkError(cause: unknown): string {
  if (cause instanceof Error && "isTimeout" in cause) return "no answer in time";
  const code = fieldOf(cause, "code");
  if (typeof code === "string") return code;
  return cause instanceof Error ? cause.message.slice(0, 200) : "no answer";
}
