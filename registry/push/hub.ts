// All connected agents and the newest version. A lone change is pushed at once. Each push is followed by a pause that grows with its cost,
// and all changes within the pause share the next push. Agents that read no deltas are costly, so they have their own pace.

import type { RolloutReport } from "../../agent/api/ironmesh/rollout-status.ts";
import type { ResourceDocument } from "../../agent/api/schema/document.ts";
import type { EdgeReport } from "../../agent/api/session/edges.ts";
import type { RecordingQuery } from "../../agent/api/session/recordings.ts";
import type { ServerList } from "../../agent/api/session/server-list.ts";
import { cloneReason } from "../../agent/api/session/session.ts";
import {
  NOT_CONNECTED,
  type UpgradeOrder,
  type UpgradeReport,
} from "../../agent/api/session/upgrades.ts";
import type { Watch, WatchResult } from "../../agent/api/session/watches.ts";
import type { Clock, Timers } from "../../agent/base/clock.ts";
import { type Budget, KeyedRateLimiter } from "../../agent/base/keyed-rate-limiter.ts";
import type { Log } from "../../agent/base/log.ts";
import { err, type Result } from "../../agent/base/result.ts";
import { HostCapabilities } from "../model/host-capabilities.ts";
import type { Publication } from "../model/units.ts";
import type { HostRecord, Position, SealedSecret } from "../store/store.ts";
import {
  type AgentPeer,
  AgentSession,
  CLOSE,
  type PushMeter,
  type SessionSocket,
} from "./agent-session.ts";
import { BatchSigner, type ManifestSigner } from "./batch-signer.ts";
import { type Candidate, CloneDetector, type Verdict } from "./clone-detector.ts";
import { Debouncer } from "./debouncer.ts";
import { GossipPool } from "./gossip-pool.ts";
import type { DecisionFound } from "./pending-requests.ts";

/** The shortest pause between two pushes. */
export const COALESCE_MS = 10;
/** The longest pause, and so the most that churn adds to a change's way to an agent. */
export const GATHER_MAX_MS = 250;
/** The same for agents that read no deltas. */
export const FLAT_GATHER_MAX_MS = 2_000;
/** The pause for each session that a push looks at, each version that it sends, and each hash in a flat manifest. */
const PAUSE_MS = { session: 0.05, version: 0.2, hash: 0.001 };
/** How often a host may say that it can enforce what no other host has said: then all policies are looked at. An upgrade does so once. */
const NEW_CAPABILITIES: Budget = { burst: 8, refillMs: 60_000 };
/** A server refuses an agent for this long after it has handed it over. A busy other server must not send it back here. */
export const HANDED_OVER_MS = 10_000;
/** Connected agents; one more is refused. */
export const SESSIONS_MAX = 10_000;

export interface AgentStatus {
  readonly host: string;
  readonly isConnected: boolean;
  readonly agentVersion: string;
  /** The version it last said it runs, in this session or the one before. */
  readonly acked?: Position;
  /** Why it runs an older version than it was sent. */
  readonly nack?: Position & { readonly reasons: readonly string[]; readonly atMs: number };
  readonly since: number;
}

export interface HubDeps {
  /** An agent told of traffic, by the certificate's host; undefined: nobody listens. */
  readonly onEdgeReport?: (host: string, report: EdgeReport) => void;
  readonly onRolloutReport?: (host: string, report: RolloutReport) => void;
  /** As SeatsDeps has it. */
  readonly isSilent?: (host: string) => boolean;
  /** Undefined: no agent is sent any. */
  readonly openSecret?: (secret: SealedSecret) => string | undefined;
  readonly meter?: PushMeter & { published(): void };
  readonly signer: ManifestSigner;
  readonly clock: Clock;
  readonly timers: Timers;
  readonly log: Log;
}

export class Hub {
  readonly gossip: GossipPool;
  readonly capabilities = new HostCapabilities();
  readonly cloneDetector: CloneDetector;
  /** A session speaks for its host from now on. */
  onActivated: ((session: AgentSession) => void) | undefined;
  readonly #deps: HubDeps;
  readonly #newCapabilities: KeyedRateLimiter;
  /** Those that speak for their host. */
  readonly #sessions = new Map<string, AgentSession>();
  /** Those that do not yet, the oldest first. */
  readonly #waiting = new Set<AgentSession>();
  #hosts: ReadonlyMap<string, HostRecord> = new Map();
  readonly #statuses = new Map<string, AgentStatus>();
  readonly #certificateExpiries = new Map<string, number>();
  #latest: Publication | undefined;
  #publishedAtMs = 0;
  #servers: ServerList | undefined;
  readonly #handedOver = new Set<string>();
  readonly #batchSigner: BatchSigner;
  readonly #pushes: Debouncer;
  readonly #flatPushes: Debouncer;

  constructor(deps: HubDeps) {
    this.#deps = deps;
    this.#batchSigner = new BatchSigner(deps);
    this.#pushes = new Debouncer(() => this.#push(false), deps);
    this.#flatPushes = new Debouncer(() => this.#push(true), deps);
    this.#newCapabilities = new KeyedRateLimiter(NEW_CAPABILITIES, deps.clock);
    this.gossip = new GossipPool({ ...deps, onChange: () => this.#flushSoon() });
    this.cloneDetector = new CloneDetector({
      ...deps,
      holderOf: (host) => this.#sessions.get(host),
      addressOf: (host) => this.#hosts.get(host)?.addresses[0],
    });
  }

  get latest(): Publication | undefined {
    return this.#latest;
  }

  /** One session per host; clone-detector.ts decides whose. Undefined: the hub is full. */
  connect(peer: AgentPeer, socket: SessionSocket): AgentSession | undefined {
    if (this.#sessions.size + this.#waiting.size >= SESSIONS_MAX) return undefined;
    const session: AgentSession = new AgentSession(peer, {
      ...this.#deps,
      socket,
      gossip: this.gossip,
      batchSigner: this.#batchSigner,
      latest: () => this.#latest,
      publishedAtMs: () => this.#publishedAtMs,
      mayLag: () => this.hasPeers,
      recordOf: (host) => this.#hosts.get(host),
      isOfferDue: (isFlat) => (isFlat ? this.#flatPushes : this.#pushes).isPending,
      recordCapabilities: (capabilities) =>
        this.capabilities.record(
          peer.host,
          capabilities,
          () => this.#newCapabilities.take(peer.host) === 0,
        ),
      claim: (claiming) =>
        this.cloneDetector.claim(claiming, (verdict) => this.#decide(claiming, verdict)),
      changed: (changed) => this.#onSessionChanged(changed),
    });
    this.#waiting.add(session);
    return session;
  }

  #decide(session: AgentSession, verdict: Verdict): void {
    const before = this.#sessions.get(session.host);
    const first = before?.remoteAddress ?? this.#hosts.get(session.host)?.addresses[0];
    if (verdict === "copy") session.close(CLOSE.copy, cloneReason(first ?? "another address"));
    else if (verdict === "busy") session.close(1013, "several sessions of this host wait already");
    if (!this.#waiting.delete(session)) return; // it has gone meanwhile
    this.#sessions.set(session.host, session);
    before?.close(CLOSE.replaced, "replaced by a newer session of this host");
    session.admit();
    session.offerServers(this.#servers);
    this.onActivated?.(session);
  }

  /** Hosts of the newest version whose membership `next` ends. */
  removedBy(next: Publication): readonly HostRecord[] {
    const members = new Map(next.hosts.map((host) => [host.name, host]));
    // Also one that was expelled and joined anew between two versions that this server saw: its session is the earlier machine's.
    return (this.#latest?.hosts ?? []).filter(
      ({ name, memberSinceMs }) =>
        members.get(name)?.memberSinceMs !== memberSinceMs || !members.has(name),
    );
  }

  /** Also counts a session that does not speak for its host yet. */
  hasSession(host: string): boolean {
    return this.#sessions.has(host) || [...this.#waiting].some((one) => one.host === host);
  }

  /** `absent`: names of the removed hosts that were not expelled. */
  publish(publication: Publication, absent?: ReadonlySet<string>): void {
    const gone = this.removedBy(publication);
    this.#latest = publication;
    this.#publishedAtMs = this.#deps.clock.nowMs();
    this.#deps.meter?.published();
    this.#deps.log.debug("version published", {
      ...publication.position,
      hosts: publication.hosts.length,
      sessions: this.#sessions.size,
    });
    this.#hosts = new Map(publication.hosts.map((host) => [host.name, host]));
    for (const { name } of gone)
      this.#forget(name, absent?.has(name) ? CLOSE.wasAbsent : CLOSE.notEntitled);
    this.gossip.setHosts(publication.hosts, publication.networks);
    this.#flushSoon();
  }

  /** Ends the sessions of agents that can move to another server, and returns their number. */
  handOver(): number {
    const moving = [...this.#sessions.values()].filter(({ canMove }) => canMove);
    for (const session of moving) session.close(1013, "this server cannot reach Consul");
    for (const { host } of moving) this.#handedOver.add(host);
    this.#deps.timers.after(HANDED_OVER_MS, () => {
      for (const { host } of moving) this.#handedOver.delete(host);
    });
    return moving.length;
  }

  isHandedOver(host: string): boolean {
    return this.#handedOver.has(host);
  }

  /** Other servers write to the same store. */
  get hasPeers(): boolean {
    return (this.#servers?.servers.length ?? 1) > 1;
  }

  publishServers(list: ServerList): void {
    this.#servers = list;
    for (const session of this.#sessions.values()) session.offerServers(list);
  }

  /** As of the newest version; undefined: no member. */
  recordOf(host: string): HostRecord | undefined {
    return this.#hosts.get(host);
  }

  /** Sessions that speak for their host. */
  get activeSessions(): Iterable<AgentSession> {
    return this.#sessions.values();
  }

  /** Its session turned out to be of a copy: another server has the host's own, from that address. */
  refuse({ host, remoteAddress }: Candidate, first: string): void {
    const session = this.#sessions.get(host);
    if (session === undefined || session.remoteAddress !== remoteAddress) return;
    this.cloneDetector.refuse(session, {
      remoteAddress: first,
      ownAddresses: this.recordOf(host)?.addresses,
    });
    session.close(CLOSE.copy, cloneReason(first));
  }

  /** A member no more, whichever server was told so. */
  #forget(host: string, closeCode: number): void {
    const sessions = [...this.#waiting, this.#sessions.get(host)].filter((s) => s?.host === host);
    this.#sessions.delete(host);
    this.#statuses.delete(host);
    this.#certificateExpiries.delete(host);
    this.capabilities.forget(host);
    this.cloneDetector.forget(host);
    for (const session of sessions) session?.close(closeCode, "this host is not a member any more");
  }

  #flushSoon(): void {
    this.#pushes.request();
    this.#flatPushes.request();
  }

  /** `APIVERSION/KIND` -> connected hosts whose agent says that it cannot run it. */
  hostsThatCannotRun(kind: string): string[] {
    return this.#greeted(this.capabilities.without(kind));
  }

  /** Paths of the document -> connected hosts that run its kind and cannot enforce that part. */
  hostsThatCannotEnforce(document: ResourceDocument): [path: string, hosts: string[]][] {
    return [...this.capabilities.unableTo(document)]
      .map(([path, hosts]): [string, string[]] => [path, this.#greeted(hosts)])
      .filter(([, hosts]) => hosts.length > 0);
  }

  #greeted(hosts: readonly string[]): string[] {
    const isGreeted = (host: string): boolean =>
      (this.#sessions.get(host)?.state ?? "greeting") !== "greeting";
    return hosts.filter(isGreeted).sort();
  }

  /** Undefined: no agent of that host is connected. `too_old`: it cannot be asked. */
  explain(host: string, id: string): Promise<DecisionFound> | "too_old" | undefined {
    const session = this.#sessions.get(host);
    if (session === undefined || session.state === "greeting") return undefined;
    return session.explain(id) ?? "too_old";
  }

  /** The number under which the host's agent runs the newest version. Undefined: it is away or behind. */
  currentNumberOf(host: string): Position | undefined {
    const session = this.#sessions.get(host);
    const isCurrent = session?.acked !== undefined && session.acked === this.#latest?.position;
    return isCurrent ? session.running : undefined;
  }

  /** Relays an order. The error says why the agent did not answer, or why it refused. */
  async upgrade(host: string, order: UpgradeOrder): Promise<Result<UpgradeReport, string>> {
    return this.#sessions.get(host)?.upgrade(order) ?? err(NOT_CONNECTED);
  }

  /** Undefined: the host's agent has no session here. */
  watch(
    host: string,
    watch: Watch | RecordingQuery,
  ): Promise<Result<WatchResult, string>> | undefined {
    return this.#sessions.get(host)?.watch(watch);
  }

  get sessionCount(): number {
    return this.#sessions.size;
  }

  get connectedHosts(): string[] {
    return [...this.#sessions.keys()].sort();
  }

  statuses(): AgentStatus[] {
    return [...this.#statuses.values()].sort((a, b) => (a.host < b.host ? -1 : 1));
  }

  /** The host's own certificate, as it was last issued or presented; hosts are bounded by the store. */
  noteCertificate(host: string, expiresAtMs: number): void {
    const before = this.#certificateExpiries.get(host) ?? 0;
    this.#certificateExpiries.set(host, Math.max(before, expiresAtMs));
  }

  certificateExpiryOf(host: string): number | undefined {
    return this.#certificateExpiries.get(host);
  }

  close(): void {
    this.gossip.stop();
    this.#pushes.stop();
    this.#flatPushes.stop();
    for (const session of [...this.#waiting, ...this.#sessions.values()])
      session.close(1001, "server is stopping");
  }

  /** Returns the pause in milliseconds. */
  #push(isFlat: boolean): number {
    const hashes = isFlat ? (this.#latest?.unitCount ?? 0) : 0;
    let pauseMs = 0;
    for (const session of [...this.#sessions.values()]) {
      if (session.isFlat !== isFlat) continue;
      session.offerCredentials();
      pauseMs += PAUSE_MS.session;
      if (session.offer()) pauseMs += PAUSE_MS.version + hashes * PAUSE_MS.hash;
      else session.offerGossip();
    }
    return Math.min(Math.max(COALESCE_MS, pauseMs), isFlat ? FLAT_GATHER_MAX_MS : GATHER_MAX_MS);
  }

  #onSessionChanged(session: AgentSession): void {
    this.#waiting.delete(session);
    if (this.#sessions.get(session.host) !== session) return; // Another speaks for the host, or nobody yet.
    const isConnected = session.state !== "closed";
    if (!isConnected) {
      this.#sessions.delete(session.host);
      this.cloneDetector.vacated(session.host);
    }
    const before = this.#statuses.get(session.host);
    const acked = session.acked ?? before?.acked;
    const nack = session.acked === undefined ? (session.nack ?? before?.nack) : session.nack;
    this.#statuses.set(session.host, {
      host: session.host,
      isConnected,
      agentVersion: session.agentVersion || (before?.agentVersion ?? ""),
      ...(acked === undefined ? {} : { acked }),
      ...(nack === undefined ? {} : { nack }),
      since:
        before !== undefined && before.isConnected === isConnected
          ? before.since
          : this.#deps.clock.wallMs(),
    });
  }
}
