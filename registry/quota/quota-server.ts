// Serves agents' token requests on the leader, and redirects agents on the other servers. Hosts are
// not trusted: each can use only the limits of its own workloads, at a bounded rate. A grant leaves
// only when the next leader would count it. See docs/design/quotas.md.
import { isCount } from "#agent/base/format/json-values.ts";
import { KeyedRateLimiter } from "#agent/base/keyed-rate-limiter.ts";
import {
  BATCH_REQUESTS_MAX,
  KEY_CHARS_MAX,
  type QuotaServerMessage,
  REQUEST_GAP_MS,
  type TokenRequest,
  type TokenResponse,
} from "#agent/quota/messages.ts";
import type { Bucket } from "./bucket.ts";
import { Leadership, type LeadershipDeps } from "./leadership.ts";
import type { Ledger } from "./ledger.ts";
import type { Rate } from "./limit.ts";

/** An agent has one connection, and so has each of its old processes. */
const HOST_CONNECTIONS_MAX = 16;
/** Token requests and messages per host: the pace of two processes, with a margin. */
const HOST_REQUESTS = { burst: 20_000, refillMs: REQUEST_GAP_MS / 3 };
/** Grants per connection that wait for the store. */
const DEFERRED_MAX = 2_048;
/** Printable ASCII without the characters that JSON escapes. Keys appear in terminals. */
const KEY = /^[ !#-[\]-~]*$/;

export interface MeshLimit extends Rate {
  readonly isKeyed: boolean;
  /** The hosts that run a selected workload. */
  readonly hosts: ReadonlySet<string>;
}

export interface QuotaServerDeps extends LeadershipDeps {
  /** By name. The same object until the configuration changes. */
  limits(): ReadonlyMap<string, MeshLimit>;
}

export interface QuotaSocket {
  send(text: string): void;
  close(reason: string): void;
}

interface Peer {
  readonly host: string;
  readonly socket: QuotaSocket;
  /** The ledger from which the peer is served. Undefined until this server knows its role. */
  ledger?: Ledger;
  deferred: {
    readonly response: TokenResponse;
    readonly bucket: Bucket;
    readonly fullAt: number;
  }[];
}

export class QuotaServer {
  readonly #deps: QuotaServerDeps;
  readonly #leadership: Leadership;
  readonly #peers = new Map<string, Set<Peer>>();
  readonly #requests: KeyedRateLimiter;
  readonly #configured = new WeakMap<Ledger, unknown>();

  constructor(deps: QuotaServerDeps) {
    this.#deps = deps;
    this.#requests = new KeyedRateLimiter(HOST_REQUESTS, deps.clock);
    this.#leadership = new Leadership({
      ...deps,
      configure: (ledger) => this.#configure(ledger),
      onStep: () => this.#updateAll(),
    });
  }

  /** Undefined unless this server leads. */
  get ledger(): Ledger | undefined {
    return this.#leadership.ledger;
  }

  /** Adds a connection of an authenticated host. */
  accept(host: string, socket: QuotaSocket): { onText(text: string): void; onClose(): void } {
    const peer: Peer = { host, socket, deferred: [] };
    const peers = (this.#peers.get(host) ?? new Set<Peer>()).add(peer);
    this.#peers.set(host, peers);
    const [oldest = peer] = peers;
    if (peers.size > HOST_CONNECTIONS_MAX) this.#close(oldest, "too many connections of this host");
    this.#update(peer);
    return { onText: (text) => this.#receive(peer, text), onClose: () => this.#forget(peer) };
  }

  async stop(): Promise<void> {
    const stopped = this.#leadership.stop();
    for (const peers of this.#peers.values())
      for (const peer of peers) this.#close(peer, "this server no longer serves quotas");
    await stopped;
  }

  #configure(ledger: Ledger): void {
    const limits = this.#deps.limits();
    if (this.#configured.get(ledger) === limits) return;
    this.#configured.set(ledger, limits);
    ledger.configure(limits, this.#deps.clock.nowMs());
  }

  #receive(peer: Peer, text: string): void {
    if (!this.#peers.get(peer.host)?.has(peer)) return;
    const { ledger } = this;
    const requests = parseRequests(text);
    const cost = 1 + Math.max(requests?.length ?? 0, text.length / 1_024);
    if (requests === undefined) this.#close(peer, "malformed token request");
    else if (this.#requests.take(peer.host, cost) > 0) this.#close(peer, "too many token requests");
    else if (ledger === undefined || ledger !== peer.ledger) this.#redirect(peer);
    else {
      this.#configure(ledger);
      send(peer, { responses: requests.flatMap((one) => this.#respond(peer, one, ledger) ?? []) });
      this.#leadership.writeSoon();
    }
  }

  /** Undefined: the response waits for the store. */
  #respond(peer: Peer, request: TokenRequest, ledger: Ledger): TokenResponse | undefined {
    const { id } = request;
    const limit = this.#deps.limits().get(request.limit);
    if (!limit?.hosts.has(peer.host)) return { id };
    const bucket = ledger.bucket(request.limit, limit.isKeyed ? request.key : "", peer.host);
    if (bucket === undefined) return { id };
    const nowMs = this.#deps.clock.nowMs();
    const response = { id, grant: bucket.grant(peer.host, request, limit.hosts.size, nowMs) };
    const { tokens } = response.grant;
    ledger.noteUse(bucket, nowMs);
    if (tokens === 0 || ledger.isDurable(bucket, bucket.fullAt, nowMs)) return response;
    if (this.#leadership.failure !== undefined || peer.deferred.length >= DEFERRED_MAX) {
      bucket.revoke(peer.host, tokens, nowMs);
      return { id };
    }
    peer.deferred.push({ response, bucket, fullAt: bucket.fullAt });
    return undefined;
  }

  #updateAll(): void {
    for (const peers of this.#peers.values()) for (const peer of peers) this.#update(peer);
  }

  #update(peer: Peer): void {
    const { ledger, leaderUrls, failure } = this.#leadership;
    if (ledger === undefined) {
      if ((peer.ledger ?? leaderUrls ?? failure) !== undefined) this.#redirect(peer);
    } else if (peer.ledger === undefined) {
      peer.ledger = ledger;
      send(peer, { responses: [] });
    } else if (peer.deferred.length > 0) this.#sendDeferred(peer, ledger);
  }

  #sendDeferred(peer: Peer, ledger: Ledger): void {
    const nowMs = this.#deps.clock.nowMs();
    const responses: TokenResponse[] = [];
    for (const one of peer.deferred.splice(0)) {
      const { response, bucket, fullAt } = one;
      if (ledger.isDurable(bucket, fullAt, nowMs)) responses.push(response);
      else if (this.#leadership.failure === undefined) peer.deferred.push(one);
      else {
        bucket.revoke(peer.host, response.grant?.tokens ?? 0, nowMs);
        responses.push({ id: response.id });
      }
    }
    if (responses.length > 0) send(peer, { responses });
  }

  #redirect(peer: Peer): void {
    const { leaderUrls = [], failure } = this.#leadership;
    send(peer, { leader: failure === undefined ? leaderUrls : [] });
    this.#close(peer, "not the leader");
  }

  #close(peer: Peer, reason: string): void {
    this.#forget(peer);
    peer.socket.close(reason);
  }

  #forget(peer: Peer): void {
    const peers = this.#peers.get(peer.host);
    if (peers?.delete(peer) && peers.size === 0) this.#peers.delete(peer.host);
  }
}

const send = ({ socket }: Peer, message: QuotaServerMessage): void =>
  socket.send(JSON.stringify(message));

function parseRequests(text: string): readonly TokenRequest[] | undefined {
  try {
    const requests = JSON.parse(text) as TokenRequest[];
    return requests.length <= BATCH_REQUESTS_MAX && requests.every(isRequest)
      ? requests
      : undefined;
  } catch {
    return undefined;
  }
}

const isRequest = ({
  id,
  limit,
  key,
  needed,
  prefetch,
  returned,
  kept,
  lease = 0,
  denied,
}: TokenRequest): boolean =>
  [id, needed, prefetch, returned, kept, lease, denied].every(isCount) &&
  typeof limit === "string" &&
  typeof key === "string" &&
  key.length <= KEY_CHARS_MAX &&
  KEY.test(key);
