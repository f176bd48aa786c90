// Client for Consul's KV store, sessions and transactions. Every request has a timeout, and every
// method rejects with ConsulFailure. See https://developer.hashicorp.com/consul/api-docs
import { isDenial, responseFailure, unexpectedResponse } from "#agent/io/consul/failure.ts";
import { type ConsulConfig, ConsulHttp } from "#agent/io/consul/http.ts";
import { type Endpoint, encodeRequest } from "./package.ts";

/**
 * A Consul server without a leader stalls a request for 7 s, then returns 500. This timeout fires
 * first and reports the same failure.
 */
export const REQUEST_TIMEOUT_MS = 5_000;
/**
 * Wait time of a blocking query. Consul adds up to a sixteenth as jitter. The sum stays below 30 s,
 * the write timeout of Consul 1.22.4 and of many proxies.
 */
export const BLOCKING_WAIT_MS = 25_000;
const BLOCKING_TIMEOUT_MS = BLOCKING_WAIT_MS * (1 + 1 / 16) + REQUEST_TIMEOUT_MS;
/** Limit on operations per transaction. */
export const TRANSACTION_OPERATIONS_MAX = 64;
const RESPONSE_BYTES_MAX = 268_435_456;
const KEY_RULE = 'key_prefix "ironmesh/" { policy = "write" }';
const SESSION_RULE = 'session_prefix "" { policy = "write" }';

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

export interface Blocking {
  /** The index of the previous response. 0 returns immediately. */
  readonly index: number;
  readonly signal: AbortSignal;
}

export interface ConsulRequest {
  /** For messages, after "refuses to". */
  readonly action: string;
  /** The ACL rules that it needs, for the hint after a denial. */
  readonly rule: string;
  readonly endpoint: Endpoint;
  readonly blocking?: Blocking | undefined;
  /** A status that gives the value `undefined` instead of a failure. */
  readonly emptyStatus?: 404 | 409;
}

export class ConsulClient {
  /** The configured URL, for messages. It contains no secret. */
  readonly url: string;
  readonly #http: ConsulHttp;

  constructor(config: ConsulConfig) {
    this.url = config.url;
    this.#http = new ConsulHttp(config);
  }

  /**
   * Reads one key. With `blocking`, waits until the key changes past that index, or for
   * BLOCKING_WAIT_MS.
   */
  async getKey(key: string, blocking?: Blocking): Promise<Indexed<Entry | undefined>> {
    const { value, index } = await this.#read(
      ({ kv }, options) => kv.get({ ...options, key }),
      blocking,
    );
    return { value: entryOf(value[0]), index };
  }

  /**
   * Reads every entry under a prefix. Consul silently omits entries that the token may not read.
   */
  async getBelow(key: string): Promise<Indexed<readonly Entry[]>> {
    const { value, index } = await this.#read(({ kv }, options) =>
      kv.get({ ...options, key, recurse: true }),
    );
    return { value: value.flatMap((item) => entryOf(item) ?? []), index };
  }

  /** The values of these keys, in one read-only transaction. Missing keys are left out. 1 to TRANSACTION_OPERATIONS_MAX keys. */
  async getKeys(keys: readonly string[]): Promise<ReadonlyMap<string, string>> {
    // The verb `get` would fail the whole transaction for one missing key.
    const endpoint = transactionOf(keys.map((key) => ({ Verb: "get-tree", Key: key })));
    const { value } = await this.request({ action: "read", rule: KEY_RULE, endpoint });
    return new Map(
      resultsOf(value)
        .filter(({ key }) => keys.includes(key))
        .map((entry) => [entry.key, entry.value]),
    );
  }

  /** Lists the key names under a prefix. */
  async keysBelow(key: string): Promise<readonly string[]> {
    return (await this.#read(({ kv }, options) => kv.keys({ ...options, key }))).value.map(String);
  }

  async putKey(key: string, value: string): Promise<void> {
    await this.request({
      action: "write",
      rule: KEY_RULE,
      endpoint: ({ kv }) => kv.set(key, value),
    });
  }

  /**
   * Acquires a lock and sets its value; the holder may call it again. False: another session holds
   * the lock, or its lock delay has not passed.
   */
  async acquire(key: string, value: string, session: string): Promise<boolean> {
    const endpoint: Endpoint = ({ kv }) => kv.set({ key, value, acquire: session });
    return (await this.request({ action: "lock", rule: KEY_RULE, endpoint })).value === true;
  }

  /**
   * Creates a session and returns its id. `ttlMs` must be at least 10 s; Consul takes up to twice
   * that to expire it. Its locked keys are deleted when it ends.
   */
  async createSession(name: string, ttlMs: number): Promise<string> {
    const { value } = await this.request({
      action: "create a session",
      rule: SESSION_RULE,
      endpoint: ({ session }) =>
        session.create({
          name,
          ttl: `${Math.ceil(ttlMs / 1000)}s`,
          behavior: "delete",
          lockdelay: "1s",
        }),
    });
    const id = fieldOf(value, "ID");
    if (typeof id !== "string") throw unexpectedResponse(this.url, "a session without an id");
    return id;
  }

  /** False: the session has expired, and its locks are lost. */
  async renewSession(id: string): Promise<boolean> {
    const { value } = await this.request({
      action: "renew a session",
      rule: SESSION_RULE,
      endpoint: ({ session }) => session.renew(id),
      emptyStatus: 404,
    });
    return value !== undefined;
  }

  async destroySession(id: string): Promise<void> {
    const endpoint: Endpoint = ({ session }) => session.destroy(id);
    await this.request({ action: "end a session", rule: SESSION_RULE, endpoint });
  }

  /**
   * Runs up to TRANSACTION_OPERATIONS_MAX operations atomically and resolves with the index of the
   * write. Undefined: a `cas` found a different index.
   */
  async transact(operations: readonly KvOperation[]): Promise<number | undefined> {
    const { value } = await this.request({
      action: "write in a transaction",
      rule: KEY_RULE,
      endpoint: transactionOf(operations.map(wireOf)),
      emptyStatus: 409,
    });
    // A transaction that only deletes returns no index.
    return value === undefined ? undefined : (resultsOf(value)[0]?.modifyIndex ?? 0);
  }

  close(): void {
    this.#http.close();
  }

  /** Resolves with the response's JSON. */
  async request(request: ConsulRequest): Promise<Indexed<unknown>> {
    const { action, rule, endpoint, blocking, emptyStatus } = request;
    const response = await this.#http.send(
      { ...(await encodeRequest(endpoint, readOptions(blocking))), signal: blocking?.signal },
      {
        timeoutMs: blocking?.index ? BLOCKING_TIMEOUT_MS : REQUEST_TIMEOUT_MS,
        bytesMax: RESPONSE_BYTES_MAX,
      },
    );
    const { status, text, headers } = response;
    const number = Number(headers["x-consul-index"]);
    const index = Number.isSafeInteger(number) ? number : undefined;
    if (status === emptyStatus && !isDenial(text)) return { value: undefined, index };
    if (status !== 200)
      throw responseFailure(response, { action, whenDenied: `give the token \`${rule}\`` });
    try {
      return { value: JSON.parse(text || "null"), index };
    } catch {
      throw unexpectedResponse(this.url, `with no JSON for the request to ${action}`);
    }
  }

  async #read(endpoint: Endpoint, blocking?: Blocking): Promise<Indexed<readonly unknown[]>> {
    const read = { action: "read", rule: KEY_RULE, endpoint, blocking };
    const { value, index } = await this.request({ ...read, emptyStatus: 404 });
    return { value: Array.isArray(value) ? value : [], index };
  }
}

function readOptions(blocking: Blocking | undefined): object {
  const wait = blocking?.index
    ? { index: String(blocking.index), wait: `${BLOCKING_WAIT_MS / 1000}s` }
    : undefined;
  // In its default mode, a restarted Consul answers while it replays its log, and so returns any
  // earlier state: a deleted policy, or a catalog without a service.
  return { consistent: true, ...wait };
}

/** The package declares another shape of an operation than it sends, and than Consul reads. */
const transactionOf =
  (operations: readonly object[]): Endpoint =>
  ({ transaction }, options) =>
    transaction.create(operations.map((KV) => ({ KV })) as never, options as never);

function resultsOf(transaction: unknown): readonly Entry[] {
  const results = fieldOf(transaction, "Results");
  return Array.isArray(results)
    ? results.flatMap((item) => entryOf(fieldOf(item, "KV")) ?? [])
    : [];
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
    value: typeof value === "string" ? Buffer.from(value, "base64").toString() : "",
    session: typeof session === "string" ? session : undefined,
  };
}

function fieldOf(value: unknown, name: string): unknown {
  return typeof value === "object" && value !== null
    ? new Map(Object.entries(value)).get(name)
    : undefined;
}
