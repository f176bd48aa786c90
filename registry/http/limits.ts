// What this server does for one host, or for one address that shows no certificate, however often it is asked: so that what one asks
// costs the others nothing. All budgets are here. Requests from the server's own machine (loopback) that show no host's certificate have
// none: whoever is there can stop the server anyway.

import type { Clock } from "../../agent/base/clock.ts";
import { type Budget, KeyedRateLimiter } from "../../agent/base/keyed-rate-limiter.ts";
import { networkOf } from "../../agent/base/net/ip-text.ts";
import type { Bindings } from "./peer.ts";

/** New connections of one network, refused before TLS, which costs a millisecond or two. Hosts behind one translated address share it. */
export const CONNECTIONS: Budget = { burst: 500, refillMs: 20 };
/** Connections that a 429 counts as, for it costs a handshake and a request. Agents keep to retry-after and meet few. */
const REFUSAL_COST = 20;
export const REQUESTS: Budget = { burst: 500, refillMs: 20 };
/** A host with 64 workloads asks for 65, and for each of them once more if one is refused. */
export const CERTIFICATES: Budget = { burst: 256, refillMs: 2_000 };
/** Refused joins of one address, each of which costs a request to Consul. Each stored token has its own budget; all others share one. */
export const REFUSED_JOINS: Budget = { burst: 30, refillMs: 2_000 };
/** Membership checks with an expired certificate. Each costs signatures. They must not spend the budget of the join that follows. */
const EXPIRED_CHECKS: Budget = { burst: 30, refillMs: 2_000 };
/** Connections that an admitted host gives back to its network: two for the join, and those of its agent's start. */
const ADMITTED_CONNECTIONS = 8;
/** A network is joining for one to two minutes after one of its hosts was admitted. */
const JOINING: Budget = { burst: 1, refillMs: 60_000 };
/** Further connections and requests of a joining network. Refunds come too late if the server is seconds behind a burst. */
const JOINING_EXTRA: Budget = { burst: 4_000, refillMs: 100 };
/** Joins with one group token, whose holder must not join and leave without end. It grows with the group: see groupJoin(). */
export const GROUP_JOINS: Budget = { burst: 1_000, refillMs: 500 };
/** Steps of logins by OpenID Connect. Each calls the provider; a waiting device flow takes one every 5 s. */
export const LOGINS: Budget = { burst: 60, refillMs: 500 };
/** Changed resources of one writer. The audit is bounded, so a writer's loop must need hours to push older records out of it. */
export const WRITES: Budget = { burst: 2_000, refillMs: 1_000 };
/** Each request makes a version, and counts as this many resources. */
const WRITE_REQUEST_COST = 10;
/** Polls of one operator's watches, each of which asks agents. A watch polls twice a second. */
const POLLS: Budget = { burst: 100, refillMs: 50 };
/** As for a tap, the audit gets one record for each hour in which an operator reads single calls. */
const READINGS: Budget = { burst: 1, refillMs: 3_600_000 };
/** A session begins with all that the agent lacks. */
export const SESSIONS: Budget = { burst: 30, refillMs: 2_000 };
/** Each is a version that every agent gets. */
export const ADDRESSES: Budget = { burst: 8, refillMs: 120_000 };
/** The same. An app that comes and goes all the time soon stays away for as long as this says. */
export const READINESS: Budget = { burst: 30, refillMs: 10_000 };
/** Each is parsed and written to disk. A host sends one a minute. */
const OBSERVATIONS: Budget = { burst: 10, refillMs: 20_000 };
/** KiB that an agent says over its session; each message counts as one more. A hello with all units is 1,700, a full report 300 every 5 s. */
export const SESSION_KIB: Budget = { burst: 8_192, refillMs: 10 };

const messageCost = (bytes: number): number => 1 + Math.floor(bytes / 1_024);

export class Limits {
  /** By operator. A whole budget means that the next reading needs an audit record. */
  readonly readings: KeyedRateLimiter;
  readonly #connections: KeyedRateLimiter;
  readonly #requests: KeyedRateLimiter;
  readonly #certificates: KeyedRateLimiter;
  readonly #refusedJoins: KeyedRateLimiter;
  readonly #expiredChecks: KeyedRateLimiter;
  readonly #groupJoins: KeyedRateLimiter;
  readonly #joining: KeyedRateLimiter;
  readonly #joiningExtra: KeyedRateLimiter;
  readonly #logins: KeyedRateLimiter;
  readonly #writes: KeyedRateLimiter;
  readonly #polls: KeyedRateLimiter;
  readonly #sessions: KeyedRateLimiter;
  readonly #addresses: KeyedRateLimiter;
  readonly #readiness: KeyedRateLimiter;
  readonly #observations: KeyedRateLimiter;
  readonly #sessionKib: KeyedRateLimiter;

  constructor(clock: Pick<Clock, "nowMs">) {
    this.readings = new KeyedRateLimiter(READINGS, clock);
    this.#connections = new KeyedRateLimiter(CONNECTIONS, clock);
    this.#requests = new KeyedRateLimiter(REQUESTS, clock);
    this.#certificates = new KeyedRateLimiter(CERTIFICATES, clock);
    this.#refusedJoins = new KeyedRateLimiter(REFUSED_JOINS, clock);
    this.#expiredChecks = new KeyedRateLimiter(EXPIRED_CHECKS, clock);
    this.#groupJoins = new KeyedRateLimiter(GROUP_JOINS, clock);
    this.#joining = new KeyedRateLimiter(JOINING, clock);
    this.#joiningExtra = new KeyedRateLimiter(JOINING_EXTRA, clock);
    this.#logins = new KeyedRateLimiter(LOGINS, clock);
    this.#writes = new KeyedRateLimiter(WRITES, clock);
    this.#polls = new KeyedRateLimiter(POLLS, clock);
    this.#sessions = new KeyedRateLimiter(SESSIONS, clock);
    this.#addresses = new KeyedRateLimiter(ADDRESSES, clock);
    this.#readiness = new KeyedRateLimiter(READINESS, clock);
    this.#observations = new KeyedRateLimiter(OBSERVATIONS, clock);
    this.#sessionKib = new KeyedRateLimiter(SESSION_KIB, clock);
  }

  // Each returns 0, or after how many milliseconds to ask again.

  connection(remoteAddress: string | undefined): number {
    return remoteAddress === undefined ? 0 : this.#takeFrom(this.#connections, remoteAddress);
  }
  request({ peer, remoteAddress }: Bindings): number {
    if (peer.is === "verified")
      return this.#chargeRejection(this.#requests.take(peer.identity), remoteAddress);
    if (remoteAddress === undefined) return 0;
    return this.#chargeRejection(this.#takeFrom(this.#requests, remoteAddress), remoteAddress);
  }
  /** joined() refunds this if the token is good. `token`: the hash of a token that the store has. */
  join(remoteAddress: string | undefined, token = ""): number {
    if (remoteAddress === undefined) return 0;
    return this.#refusedJoins.take(`${networkOf(remoteAddress)} ${token}`);
  }
  joined(remoteAddress: string | undefined, token = ""): void {
    if (remoteAddress !== undefined)
      this.#refusedJoins.refund(`${networkOf(remoteAddress)} ${token}`);
  }
  expiredCheck(remoteAddress: string | undefined): number {
    return remoteAddress === undefined ? 0 : this.#expiredChecks.take(networkOf(remoteAddress));
  }
  /** A new host has joined. Many may share a translated address, and tokens bound their number. */
  admitted(remoteAddress: string | undefined): void {
    if (remoteAddress === undefined) return;
    this.#joining.charge(networkOf(remoteAddress), 1);
    this.#connections.refund(networkOf(remoteAddress), ADMITTED_CONNECTIONS);
    this.#requests.refund(networkOf(remoteAddress));
  }
  /** On top of GROUP_JOINS, the whole group may join twice in a row. */
  groupJoin(tokenId: string, hostsMax = 0): number {
    return this.#groupJoins.take(tokenId, GROUP_JOINS.burst / (GROUP_JOINS.burst + 2 * hostsMax));
  }
  login(remoteAddress: string | undefined): number {
    if (remoteAddress === undefined) return 0;
    return this.#chargeRejection(this.#logins.take(networkOf(remoteAddress)), remoteAddress);
  }
  write(operator: string): number {
    return this.#writes.take(operator, WRITE_REQUEST_COST);
  }
  wrote(operator: string, resources: number): void {
    this.#writes.charge(operator, resources);
  }
  poll(operator: string): number {
    return this.#polls.take(operator);
  }
  certificates(host: string, remoteAddress: string | undefined, count: number): number {
    return this.#chargeRejection(this.#certificates.take(host, count), remoteAddress);
  }
  /** A copy of the host, at another address, does not use up what the host has. */
  session(host: string, remoteAddress: string | undefined): number {
    return this.#sessions.take(`${host} ${networkOf(remoteAddress ?? "")}`);
  }
  addresses(host: string, remoteAddress: string | undefined): number {
    return this.#chargeRejection(this.#addresses.take(host), remoteAddress);
  }
  readiness(host: string, remoteAddress: string | undefined): number {
    return this.#chargeRejection(this.#readiness.take(host), remoteAddress);
  }
  observation(host: string, remoteAddress: string | undefined): number {
    return this.#chargeRejection(this.#observations.take(host), remoteAddress);
  }
  sessionMessage(host: string, remoteAddress: string | undefined, bytes: number): number {
    return this.#sessionKib.take(`${host} ${networkOf(remoteAddress ?? "")}`, messageCost(bytes));
  }
  /** Refunds said() for an answer that an operator's watch asked for, so that a watch cannot end a session. */
  refundTapReply(host: string, remoteAddress: string | undefined, bytes: number): void {
    this.#sessionKib.refund(`${host} ${networkOf(remoteAddress ?? "")}`, messageCost(bytes));
  }

  #takeFrom(budgets: KeyedRateLimiter, remoteAddress: string): number {
    const network = networkOf(remoteAddress);
    const waitMs = budgets.take(network);
    if (waitMs === 0 || this.#joining.isFull(network)) return waitMs;
    return Math.min(waitMs, this.#joiningExtra.take(network));
  }

  #chargeRejection(waitMs: number, remoteAddress: string | undefined): number {
    if (waitMs > 0 && remoteAddress !== undefined)
      this.#connections.charge(networkOf(remoteAddress), REFUSAL_COST);
    return waitMs;
  }
}
