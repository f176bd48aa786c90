// Counts the recent distinct calls of one data thread, until the main thread collects them (ADR 129).
// Entries leave only by age, and each client may use as many as are still free, so no client can
// evict another's. A repeated request allocates nothing.

import type {
  CallRecord,
  ConnectionAttributes,
  RecordedCall,
  RequestAttributes,
} from "#agent/api/messages/call-record.ts";
import {
  CALL_GROUPS_MAX,
  CALL_STORE_INTERVAL_MS,
  RECORDED_IDENTITY,
  RECORDED_NAME,
  RECORDED_REQUESTS_MAX,
} from "#agent/api/telemetry/recorded-calls.ts";
import type { Clock } from "#agent/base/clock.ts";
import { DynamicQuota } from "#agent/base/dynamic-quota.ts";
import { partnerNamespace } from "#agent/contracts/mesh/partner-namespace.ts";
import { foreignDomainOf, namespaceOf } from "#agent/policy/authz/identity-parts.ts";
import { type RecordedHead, requestAttributes, requestHash } from "./request-attributes.ts";

/** Pairs of addresses for one client and port. Further connections share a group without addresses. */
const ADDRESSES_MAX = 4;
/** The address is all that a policy knows about a plaintext client of a workload. */
const PLAINTEXT_ADDRESSES_MAX = 32;
/** Outlasts one failed collection. */
export const THREAD_RETENTION_MS = 2 * CALL_STORE_INTERVAL_MS;
const RATE_WINDOW_MS = 10_000;
const EXPIRY_INTERVAL_MS = 60_000;

/** The counters of one ConnectionAttributes. Only CallRecorder changes them. */
export interface GroupCounters {
  readonly connection: ConnectionAttributes;
  /** By requestHash(). */
  readonly requests: Map<number, CallCounter>;
  /** See RecordedCall.request. */
  rest: CallCounter | undefined;
  /** The client and its namespace, for the quotas. */
  readonly owner: string;
  readonly tenant: string;
  /** True: get a new one from group(). */
  isExpired: boolean;
}

export class CallRecorder {
  /** Called for the first new entry after each take(). */
  onNewCall = (): void => {};
  /** The mesh's own. All clients of another share one part of the record. */
  trustDomain: string | undefined;
  readonly #clock: Clock;
  /** By client and port, then by addresses. */
  readonly #groups = new Map<string, Map<string, GroupCounters>>();
  readonly #groupQuota = new DynamicQuota(CALL_GROUPS_MAX);
  readonly #requestQuota = new DynamicQuota(RECORDED_REQUESTS_MAX);
  readonly #seed: number;
  readonly #startMs: number;
  #expiredMs: number;
  #dropped: CallCounter | undefined;
  #hasNewCalls = false;

  constructor(clock: Clock) {
    this.#clock = clock;
    this.#seed = clock.wallMs() | 0;
    this.#startMs = clock.nowMs();
    this.#expiredMs = this.#startMs;
  }

  /** Finds or creates a group. Undefined: the client is at its limit. */
  group(given: ConnectionAttributes): GroupCounters | undefined {
    this.#expire();
    const { side, workload, caller } = given;
    const key = keyWithoutAddresses(given);
    const byAddresses = this.#groups.get(key) ?? new Map<string, GroupCounters>();
    const addresses = `${given.source} ${given.destination}`;
    const isPlaintext = caller === undefined && side === "inbound";
    const isFull = byAddresses.size >= addressesMax(given);
    const known = byAddresses.get(addresses) ?? (isFull ? byAddresses.get("") : undefined);
    if (known !== undefined) return known;
    const source = isFull ? undefined : recorded(given.source);
    const destination = isFull ? undefined : recorded(given.destination);
    // The external clients of a gateway count as one, because they have any number of addresses.
    const owner = (isPlaintext ? source : caller) ?? workload;
    const tenant = this.#tenantOf(caller);
    if (caller !== undefined && !RECORDED_IDENTITY.test(caller)) return undefined;
    if (!this.#groupQuota.hasCapacityFor(owner, tenant)) return undefined;
    this.#groupQuota.take(owner, 1, tenant);
    const connection = { ...given, source, destination, serverName: recorded(given.serverName) };
    const group = {
      connection,
      requests: new Map(),
      rest: undefined,
      owner,
      tenant,
      isExpired: false,
    };
    this.#groups.set(key, byAddresses.set(isFull ? "" : addresses, group));
    return group;
  }

  #tenantOf(caller: string | undefined): string {
    const partner = this.trustDomain && foreignDomainOf(caller, this.trustDomain);
    return partner ? partnerNamespace(partner) : (namespaceOf(caller) ?? "");
  }

  /** Records a connection or a UDP flow. Unless `isNew`, it only notes that one is still open. */
  addConnection(connection: ConnectionAttributes, isNew = true): void {
    const counter = this.#restOf(this.group(connection));
    if (isNew) counter.add(this.#clock.nowMs());
    else counter.lastMs = this.#clock.nowMs();
  }

  addRequest(group: GroupCounters | undefined, head: RecordedHead): void {
    const hash = requestHash(this.#seed, head);
    const known = group?.requests.get(hash);
    (known ?? this.#newCounter(group, hash, head)).add(this.#clock.nowMs());
    if (known === undefined) this.#expire();
  }

  /** Returns all entries. Each count covers only the calls since the previous take(). */
  take(): CallRecord {
    this.#expire();
    this.#hasNewCalls = false;
    const nowMs = this.#clock.nowMs();
    const groups = [...this.#groups.values()].flatMap((byAddresses) => [...byAddresses.values()]);
    return {
      groups: groups.map(({ connection, requests, rest }) => ({
        connection,
        calls: [...requests.values(), ...(rest ? [rest] : [])].map((one) => one.take(nowMs)),
      })),
      dropped: this.#dropped?.take(nowMs).count ?? 0,
      overMs: nowMs - this.#startMs,
    };
  }

  #newCounter(group: GroupCounters | undefined, hash: number, head: RecordedHead): CallCounter {
    // Replay assumes that a path which is not recorded begins with a slash.
    if (group === undefined || !this.#requestQuota.hasCapacityFor(group.owner, group.tenant))
      return this.#restOf(head.targetForm === "asterisk" ? undefined : group);
    this.#requestQuota.take(group.owner, 1, group.tenant);
    const counter = this.#createCounter(requestAttributes(head));
    group.requests.set(hash, counter);
    return counter;
  }

  #restOf(group: GroupCounters | undefined): CallCounter {
    if (group === undefined) {
      this.#dropped ??= new CallCounter(undefined);
      return this.#dropped;
    }
    group.rest ??= this.#createCounter(undefined);
    return group.rest;
  }

  #createCounter(request: RequestAttributes | undefined): CallCounter {
    if (!this.#hasNewCalls) this.onNewCall();
    this.#hasNewCalls = true;
    return new CallCounter(request);
  }

  #expire(): void {
    const nowMs = this.#clock.nowMs();
    if (nowMs - this.#expiredMs < EXPIRY_INTERVAL_MS) return;
    this.#expiredMs = nowMs;
    const oldestMs = nowMs - THREAD_RETENTION_MS;
    if (this.#dropped !== undefined && this.#dropped.lastMs < oldestMs) this.#dropped = undefined;
    for (const [key, byAddresses] of this.#groups) {
      for (const [addresses, group] of byAddresses) {
        this.#expireGroup(group, oldestMs);
        if (group.isExpired) byAddresses.delete(addresses);
      }
      if (byAddresses.size === 0) this.#groups.delete(key);
    }
  }

  #expireGroup(group: GroupCounters, oldestMs: number): void {
    const { requests, owner, tenant } = group;
    // Only the start of a flow is recorded, and it may last for weeks.
    if (group.connection.protocol === "udp") return;
    for (const [hash, { lastMs }] of requests)
      if (lastMs < oldestMs && requests.delete(hash)) this.#requestQuota.take(owner, -1, tenant);
    if (group.rest !== undefined && group.rest.lastMs < oldestMs) group.rest = undefined;
    group.isExpired = requests.size === 0 && group.rest === undefined;
    if (group.isExpired) this.#groupQuota.take(owner, -1, tenant);
  }
}

export function keyWithoutAddresses(connection: ConnectionAttributes): string {
  const { side, protocol, workload, caller, port, service, isServiceNamed, isTls } = connection;
  return `${side} ${protocol} ${workload} ${caller} ${port} ${service} ${isServiceNamed} ${isTls} ${connection.direct} ${connection.serverName}${connection.isBypass ? " bypass" : ""}`;
}

/** The limit of groups with addresses that share one keyWithoutAddresses(). */
export const addressesMax = ({ side, caller }: ConnectionAttributes): number =>
  caller === undefined && side === "inbound" ? PLAINTEXT_ADDRESSES_MAX : ADDRESSES_MAX;

const recorded = (name: string | undefined): string | undefined =>
  name !== undefined && RECORDED_NAME.test(name) ? name : undefined;

class CallCounter {
  count = 0;
  lastMs = 0;
  readonly #request: RequestAttributes | undefined;
  /** The time and the count at the start of the current window, and of the previous one. */
  #windowMs = Number.NEGATIVE_INFINITY;
  #windowCount = 0;
  #previousMs = 0;
  #previousCount = 0;
  #takenCount = 0;

  constructor(request: RequestAttributes | undefined) {
    this.#request = request;
  }

  add(nowMs: number): void {
    if (nowMs - this.#windowMs >= RATE_WINDOW_MS) this.#beginWindow(nowMs);
    this.count++;
    this.lastMs = nowMs;
  }

  #beginWindow(nowMs: number): void {
    const wasIdle = nowMs - this.#windowMs >= 2 * RATE_WINDOW_MS;
    this.#previousMs = wasIdle ? nowMs : this.#windowMs;
    this.#previousCount = wasIdle ? this.count : this.#windowCount;
    this.#windowMs = nowMs;
    this.#windowCount = this.count;
  }

  take(nowMs: number): RecordedCall {
    const count = this.count - this.#takenCount;
    this.#takenCount = this.count;
    const seconds = Math.max(1, (nowMs - this.#previousMs) / 1_000);
    return {
      request: this.#request,
      count,
      perSecond: (this.count - this.#previousCount) / seconds,
      idleMs: Math.round(nowMs - this.lastMs),
    };
  }
}
