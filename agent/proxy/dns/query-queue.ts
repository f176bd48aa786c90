// Gives each UDP query to the scheduling group of its sender. All programs of a host send to one
// socket, whose queue in the kernel is FIFO. A busy thread therefore keeps reading it, and queries
// wait here, by sender. A sender that overflows its part of the queue loses its own queries.
import { DynamicQuota } from "#agent/base/dynamic-quota.ts";
import type { OriginalDestination } from "#agent/base/net/net.ts";
import type { Scheduler } from "#agent/base/scheduler.ts";
import type { SchedulingGroup } from "#agent/base/scheduling-group.ts";
import { type DnsServer, FORWARDS_MAX, type Reply } from "./server.ts";

/** One sender may use half, which is 4,096 ordinary queries. */
const QUEUED_BYTES_MAX = 4_194_304;
const QUERY_BYTES_MIN = 512;
/** Long enough for a flood from one socket, and shorter than the reuse of a port. */
const SENDER_MS = 100;

export interface DnsSender {
  /** Equal for all sockets of one workload, or of one user outside any workload. */
  readonly name: string;
  readonly group: SchedulingGroup;
  /** Of its workload. */
  readonly namespace?: string | undefined;
}

export interface Ends {
  readonly from: OriginalDestination;
  readonly to: OriginalDestination;
}

export interface QueryQueueDeps {
  readonly names: Pick<DnsServer, "handleQuery" | "pending">;
  readonly scheduler: Scheduler;
  nowMs(): number;
  /** Costs system calls. */
  findSender(ends: Ends, transport: "udp" | "tcp"): DnsSender;
}

export class QueryQueue {
  readonly #deps: QueryQueueDeps;
  readonly #quota = new DynamicQuota(QUEUED_BYTES_MAX);
  /** By source address and port. */
  readonly #senders = new Map<string, DnsSender>();
  #sendersUntilMs = 0;

  constructor(deps: QueryQueueDeps) {
    this.#deps = deps;
  }

  /** Like DnsServer.handleQuery(). */
  add(query: Uint8Array, ends: Ends, reply: Reply): void {
    const { names, scheduler } = this.#deps;
    const resolver = ends.to.address;
    const findNamespace = () => this.#deps.findSender(ends, "udp").namespace;
    if (!scheduler.isBusy && names.pending < FORWARDS_MAX / 8) {
      names.handleQuery(query, "udp", resolver, reply, undefined, findNamespace);
      return;
    }
    const { name, group } = this.#senderOf(ends);
    if (!this.#quota.hasCapacityFor(name)) return;
    const bytes = Math.max(query.length, QUERY_BYTES_MIN);
    const copy = new Uint8Array(query);
    this.#quota.take(name, bytes);
    scheduler.enqueue(group, () => {
      this.#quota.take(name, -bytes);
      names.handleQuery(copy, "udp", resolver, reply, name, findNamespace);
    });
  }

  #senderOf(ends: Ends): DnsSender {
    const nowMs = this.#deps.nowMs();
    if (nowMs >= this.#sendersUntilMs) {
      this.#senders.clear();
      this.#sendersUntilMs = nowMs + SENDER_MS;
    }
    const key = `${ends.from.address} ${ends.from.port}`;
    const sender = this.#senders.get(key) ?? this.#deps.findSender(ends, "udp");
    this.#senders.set(key, sender);
    return sender;
  }
}
