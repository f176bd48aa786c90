// One pass over the call records of many hosts. It yields to the event loop, ends at a time limit,
// and collects the gaps in its data.

import {
  type CallGroup,
  parseCallRecord,
  type RecordedCall,
} from "#agent/api/messages/call-record.ts";
import type { Role } from "#agent/api/operator/roles.ts";
import { addTo } from "#agent/base/add-to.ts";
import type { Clock } from "#agent/base/clock.ts";
import { formatList } from "#agent/base/format/list-format.ts";
import type { Result } from "#agent/base/result.ts";
import { nextIteration } from "#agent/io/slices.ts";
import { ProblemList } from "#agent/policy/compile/inputs/rule.ts";
import { sortSources } from "#agent/policy/compile/inputs/sources.ts";
import { WorkExceeded, WorkMeter } from "#agent/policy/compile/inputs/work-meter.ts";
import { PeerAuthentications } from "#agent/policy/compile/services/peer-authentication.ts";
import { type Candidate, dryCompileHost } from "#registry/changes/compile-hosts.ts";
import type { Part } from "#registry/changes/mesh-parts.ts";
import { WORK_MAX, type WorkLimit } from "#registry/changes/work-limit.ts";
import { type HostQueryDeps, type HostReplies, queryHosts } from "#registry/push/host-queries.ts";
import { mayTapGroup, withoutTapData } from "./host-records.ts";
import { HostReplay } from "./host-replay.ts";

/** Bounds the memory of the call records that wait for their replay. */
const HOSTS_PER_BATCH = 24;
export interface ReplayDeps extends HostQueryDeps {
  readonly clock: Pick<Clock, "nowMs">;
}

export interface Requester {
  readonly roles: readonly Role[];
  /** Absent for an admin. */
  readonly workLimit?: WorkLimit | undefined;
}

/** The time for waiting. It grows with each host, so that it ends a slow run and not a large one. */
const RUN_MAX_MS = 8_000;
const RUN_PER_HOST_MS = 40;
/** Includes the computing time. The CLI waits for at least a minute. */
const LARGE_RUN_MAX_MS = 45_000;
/** The computing time that costs a reader or writer its whole work limit. */
const LIMITED_BUSY_MAX_MS = 3_000;
const YIELD_AFTER_MS = 5;
const HOSTS_NAMED_MAX = 5;

const GAPS = {
  silent: "no call record arrived from",
  incomplete: "the call record lacks some calls or their paths on",
  late: "the time limit ended the replay before the end of",
};

export class ReplayRun {
  /** Distinct calls so far. */
  replayed = 0;
  /** The shortest period that a host's record covers. Undefined: no record arrived. */
  overMs: number | undefined;
  /** True if the operator lacks the tap role for some calls. */
  isRedacted = false;
  /** True if a host that may be connected sent no valid record, or a limit ended the run. */
  hasFailed = false;
  readonly #requester: Requester;
  readonly #deps: ReplayDeps;
  readonly #gaps = new Map<keyof typeof GAPS, string[]>();
  readonly #startMs: number;
  #resumedMs: number;
  #busyMs = 0;
  #runMaxMs = RUN_MAX_MS;

  constructor(requester: Requester, deps: ReplayDeps) {
    this.#requester = requester;
    this.#deps = deps;
    this.#startMs = deps.clock.nowMs();
    this.#resumedMs = this.#startMs;
  }

  get gaps(): string[] {
    return [...this.#gaps].map(([gap, hosts]) => {
      return `${GAPS[gap]} ${formatList(hosts, HOSTS_NAMED_MAX, "hosts")}`;
    });
  }

  /** Visits each host whose record arrives, until a limit ends the run. */
  async eachHost(
    hosts: readonly string[],
    visit: (host: string, groups: readonly CallGroup[]) => Promise<void>,
  ): Promise<void> {
    let batch: HostReplies<"calls"> | undefined;
    for (const [i, host] of hosts.entries()) {
      try {
        if (i % HOSTS_PER_BATCH === 0)
          batch = await this.#pause(() => this.#queryRecords(hosts.slice(i, i + HOSTS_PER_BATCH)));
        const reply = batch?.replies.get(host);
        // The host may be connected to the server that did not respond.
        this.hasFailed ||= reply === undefined && batch?.missing.length !== 0;
        const groups = this.#groupsOf(host, reply);
        if (groups !== undefined) await visit(host, groups);
        this.#runMaxMs += RUN_PER_HOST_MS;
        if (this.#isDue) await this.#pause(nextIteration);
      } catch (error) {
        if (!(error instanceof WorkExceeded)) throw error;
        this.#gaps.set("late", hosts.slice(i));
        this.hasFailed = true;
        return;
      }
    }
  }

  async eachCall({ calls }: CallGroup, visit: (call: RecordedCall) => void): Promise<void> {
    for (const call of calls) {
      if (this.#isDue) await this.#pause(nextIteration);
      visit(call);
      this.replayed++;
    }
  }

  /** Counts calls that need no replay. */
  skip(groups: readonly CallGroup[]): void {
    for (const { calls } of groups) this.replayed += calls.length;
  }

  /** `part` comes from replayedPart(). */
  async compile(candidate: Candidate, host: string, part: Part): Promise<HostReplay> {
    if (this.#isDue) await this.#pause(nextIteration);
    const { resources } = part;
    const work = this.#requester.workLimit && new WorkMeter(WORK_MAX, WORK_MAX);
    const { snapshot } = dryCompileHost(candidate, host, part, work);
    const problems = new ProblemList();
    const { PeerAuthentication } = sortSources(
      resources.filter(({ kind }) => kind === "PeerAuthentication"),
      problems,
    );
    const peerAuthentications = new PeerAuthentications(
      PeerAuthentication,
      candidate.mesh.rootNamespace,
      problems,
    );
    return new HostReplay({ ...snapshot, peerAuthentications });
  }

  /** Repeats a failed query once, because a short stall of a busy host must not fail a change. */
  async #queryRecords(hosts: readonly string[]): Promise<HostReplies<"calls">> {
    const query = (names: readonly string[]) =>
      queryHosts(
        this.#deps,
        "calls",
        names.map((host) => ({ host, body: "bypasses" })),
      );
    const first = await query(hosts);
    const failed = hosts.filter((host) => first.replies.get(host)?.ok === false);
    if (failed.length === 0) return first;
    return { ...first, replies: new Map([...first.replies, ...(await query(failed)).replies]) };
  }

  #groupsOf(
    host: string,
    reply: Result<unknown, string> | undefined,
  ): readonly CallGroup[] | undefined {
    const record = parseCallRecord(reply?.ok ? reply.value : undefined);
    this.hasFailed ||= reply !== undefined && record === undefined;
    if (record === undefined) return void addTo(this.#gaps, "silent", host);
    const lacksPaths = ({ connection, calls }: CallGroup): boolean =>
      connection.protocol === "http" && calls.some(({ request }) => request === undefined);
    if (record.dropped > 0 || record.groups.some(lacksPaths)) addTo(this.#gaps, "incomplete", host);
    this.overMs = Math.min(this.overMs ?? record.overMs, record.overMs);
    return record.groups.map((group) => {
      if (mayTapGroup(this.#requester.roles, group)) return group;
      this.isRedacted = true;
      return withoutTapData(group);
    });
  }

  get #isDue(): boolean {
    return this.#deps.clock.nowMs() - this.#resumedMs >= YIELD_AFTER_MS;
  }

  /** Charges the time since the last pause, and waits. Throws WorkExceeded at a limit. */
  async #pause<T>(wait: () => Promise<T>): Promise<T> {
    const { clock } = this.#deps;
    const { workLimit } = this.#requester;
    this.#busyMs += clock.nowMs() - this.#resumedMs;
    workLimit?.record((WORK_MAX * this.#busyMs) / LIMITED_BUSY_MAX_MS);
    const isSpent = workLimit !== undefined && this.#busyMs > LIMITED_BUSY_MAX_MS;
    const maxMs = Math.min(LARGE_RUN_MAX_MS, this.#runMaxMs + this.#busyMs);
    if (isSpent || clock.nowMs() - this.#startMs > maxMs) throw new WorkExceeded();
    const result = await wait();
    this.#resumedMs = clock.nowMs();
    return result;
  }
}
