// Tracks all connected agents and pushes the newest config version to them. A single change is
// pushed at once. Each push is followed by a pause that grows with its cost, and all changes during
// the pause share the next push.

import type { StorageReport } from "#agent/api/messages/agent-messages.ts";
import { RESTORE_PENDING } from "#agent/api/operator/restore.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { RESTORE_CLOSE_CODE } from "#agent/api/session/restore.ts";
import type { ServerList } from "#agent/api/session/server-list.ts";
import { cloneReason } from "#agent/api/session/session.ts";
import type { TrustUpdate } from "#agent/api/session/trust.ts";
import { type Budget, KeyedRateLimiter } from "#agent/base/keyed-rate-limiter.ts";
import type { RuntimeDeps } from "#agent/base/runtime-deps.ts";
import { SharedSlices } from "#agent/io/slices.ts";
import { HostCapabilities } from "#registry/model/host-capabilities.ts";
import type { Publication } from "#registry/model/units.ts";
import { RevocationFeeds } from "#registry/revocation/revocation-feeds.ts";
import type { HostRecord, Position } from "#registry/store/store.ts";
import {
  type AgentPeer,
  AgentSession,
  CLOSE,
  type Nack,
  type PushMeter,
  type SessionHooks,
  type SessionSocket,
} from "./agent-session.ts";
import { BatchSigner, type ManifestSigner } from "./batch-signer.ts";
import { type Candidate, CloneDetector, type Verdict } from "./clone-detector.ts";
import { Debouncer } from "./debouncer.ts";
import { GossipPool } from "./gossip-pool.ts";
import { HostRefusals } from "./host-refusals.ts";

/** The shortest pause between two pushes. */
export const COALESCE_MS = 10;
/** The longest pause, and so the most delay that churn adds to a change. */
export const GATHER_MAX_MS = 250;
/** Pause added per session that a push checks, and per version that it sends. */
const PAUSE_MS = { session: 0.05, version: 0.2 };
/**
 * Rate limit on a host reporting capabilities that no other host has, which rescans all policies.
 * An upgrade does this once.
 */
const NEW_CAPABILITIES: Budget = { burst: 8, refillMs: 60_000 };
/**
 * A server rejects an agent for this long after handing it over, so that a busy other server cannot
 * bounce it back.
 */
export const HANDED_OVER_MS = 10_000;
/** Limit on connected agents. Further ones are rejected. */
export const SESSIONS_MAX = 10_000;

export interface AgentStatus {
  readonly host: string;
  readonly isConnected: boolean;
  readonly agentVersion: string;
  /** The version that it last acknowledged, in this session or the previous one. */
  readonly acked?: Position;
  /** Why it runs an older version than it was sent. */
  readonly nack?: Nack;
  /** Its last report in its last session. */
  readonly storage?: StorageReport | undefined;
  readonly since: number;
}

export interface HubDeps extends SessionHooks, RuntimeDeps {
  /** See CloneDetectorDeps. */
  readonly isSilent?: (host: string) => boolean;
  readonly meter?: PushMeter & { published(): void };
  readonly signer: ManifestSigner;
}

export class Hub {
  readonly gossip: GossipPool;
  readonly revocations = new RevocationFeeds(() => this.#pushes.request());
  readonly capabilities = new HostCapabilities();
  readonly cloneDetector: CloneDetector;
  readonly refusals: HostRefusals;
  /** Called when a session becomes its host's active one. */
  onActivated: ((session: AgentSession) => void) | undefined;
  readonly #deps: HubDeps;
  readonly #newCapabilities: KeyedRateLimiter;
  /** The active session of each host. */
  readonly #sessions = new Map<string, AgentSession>();
  /** Sessions that are not active yet, oldest first. */
  readonly #waiting = new Set<AgentSession>();
  #hosts: ReadonlyMap<string, HostRecord> = new Map();
  readonly #statuses = new Map<string, AgentStatus>();
  readonly #certificateExpiries = new Map<string, number>();
  #latest: Publication | undefined;
  #publishedAtMs = 0;
  #trust: TrustUpdate | undefined;
  #isRestorePending = false;
  #servers: ServerList | undefined;
  readonly #handedOver = new Set<string>();
  readonly #batchSigner: BatchSigner;
  readonly #slices = new SharedSlices();
  readonly #pushes: Debouncer;

  constructor(deps: HubDeps) {
    this.#deps = deps;
    this.#batchSigner = new BatchSigner(deps);
    this.#pushes = new Debouncer(() => this.#push(), deps);
    this.#newCapabilities = new KeyedRateLimiter(NEW_CAPABILITIES, deps.clock);
    this.gossip = new GossipPool({ ...deps, onChange: () => this.#pushes.request() });
    this.refusals = new HostRefusals(deps.clock);
    this.cloneDetector = new CloneDetector({
      ...deps,
      holderOf: (host) => this.#sessions.get(host),
      addressOf: (host) => this.#hosts.get(host)?.addresses[0],
    });
  }

  get isRestorePending(): boolean {
    return this.#isRestorePending;
  }

  /** Set it before publishing a version. While it is true, the hub has no sessions. */
  set isRestorePending(isPending: boolean) {
    if (isPending && !this.#isRestorePending) this.#deps.log.error(RESTORE_PENDING);
    this.#isRestorePending = isPending;
    if (!isPending) return;
    for (const session of [...this.#waiting, ...this.#sessions.values()])
      session.close(RESTORE_CLOSE_CODE, RESTORE_PENDING);
  }

  get latest(): Publication | undefined {
    return this.#latest;
  }

  /**
   * Registers a new session. A host has only one active session, which clone-detector.ts chooses.
   * Undefined: the hub is full, or a restore is pending.
   */
  connect(peer: AgentPeer, socket: SessionSocket): AgentSession | undefined {
    if (this.#isRestorePending) return undefined;
    if (this.#sessions.size + this.#waiting.size >= SESSIONS_MAX) return undefined;
    const session: AgentSession = new AgentSession(peer, {
      ...this.#deps,
      socket,
      gossip: this.gossip,
      revocations: this.revocations,
      batchSigner: this.#batchSigner,
      slices: this.#slices,
      latest: () => this.#latest,
      publishedAtMs: () => this.#publishedAtMs,
      mayLag: () => this.hasPeers,
      recordOf: (host) => this.#hosts.get(host),
      isOfferDue: () => this.#pushes.isPending,
      recordCapabilities: (capabilities) =>
        this.capabilities.record(
          peer.host,
          capabilities,
          () => this.#newCapabilities.take(peer.host) === 0,
        ),
      onIncompatible: ({ reason, hint }) => {
        // A host with a session has a clone, which must not change that host's configuration.
        if (this.#sessions.has(peer.host)) return;
        this.refusals.add(peer.host, reason, hint);
        this.capabilities.record(peer.host, []);
      },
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
    if (verdict === "clone") session.close(CLOSE.clone, cloneReason(first ?? "another address"));
    else if (verdict === "busy") session.close(1013, "too many sessions of this host are waiting");
    if (!this.#waiting.delete(session)) return; // it was closed meanwhile
    this.#sessions.set(session.host, session);
    before?.close(CLOSE.replaced, "replaced by a newer session of this host");
    session.admit();
    session.offerServers(this.#servers);
    session.offerTrust(this.#trust);
    this.onActivated?.(session);
  }

  /** The hosts of the newest version whose membership ends in `next`. */
  removedBy(next: Publication): readonly HostRecord[] {
    const members = new Map(next.hosts.map((host) => [host.name, host]));
    // Includes a host that was removed and rejoined between two versions that this server saw. Its
    // session is the earlier machine's.
    return (this.#latest?.hosts ?? []).filter(
      ({ name, memberSinceMs }) =>
        members.get(name)?.memberSinceMs !== memberSinceMs || !members.has(name),
    );
  }

  /** Also counts a session that is not active yet. */
  hasSession(host: string): boolean {
    return this.#sessions.has(host) || [...this.#waiting].some((one) => one.host === host);
  }

  /**
   * Publishes a version to all agents. `absent` names the hosts that were removed for absence
   * rather than by an operator.
   */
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
    this.#pushes.request();
  }

  /** Ends all sessions, so that agents fail over to another server. Returns their number. */
  handOver(): number {
    const moving = [...this.#sessions.values()];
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

  /** True if other servers write to the same store. */
  get hasPeers(): boolean {
    return (this.#servers?.servers.length ?? 1) > 1;
  }

  publishTrust(update: TrustUpdate): void {
    const isRootRemoved = this.#trust?.roots.some((root) => !update.roots.includes(root));
    this.#trust = update;
    if (isRootRemoved) return; // The listener has closed all sessions.
    for (const session of this.#sessions.values()) session.offerTrust(update);
  }

  publishServers(list: ServerList): void {
    this.#servers = list;
    for (const session of this.#sessions.values()) session.offerServers(list);
  }

  /** The host's record in the newest version. Undefined: it is not a member. */
  recordOf(host: string): HostRecord | undefined {
    return this.#hosts.get(host);
  }

  /** The host's active session. */
  sessionOf(host: string): AgentSession | undefined {
    return this.#sessions.get(host);
  }

  /** The active session of each connected host. */
  get activeSessions(): Iterable<AgentSession> {
    return this.#sessions.values();
  }

  /**
   * Closes a session that turned out to be a clone's. Another server has the real host's session,
   * from address `first`.
   */
  refuse({ host, remoteAddress }: Candidate, first: string | undefined): void {
    const session = this.#sessions.get(host);
    if (session === undefined || session.remoteAddress !== remoteAddress) return;
    this.cloneDetector.refuse(session, {
      remoteAddress: first,
      ownAddresses: this.recordOf(host)?.addresses,
    });
    session.close(CLOSE.clone, cloneReason(first ?? "another address"));
  }

  /** Drops all state of a removed host, whichever server removed it. */
  #forget(host: string, closeCode: number): void {
    const sessions = [...this.#waiting, this.#sessions.get(host)].filter((s) => s?.host === host);
    this.#sessions.delete(host);
    this.#statuses.delete(host);
    this.#certificateExpiries.delete(host);
    this.capabilities.forget(host);
    this.cloneDetector.forget(host);
    for (const session of sessions) session?.close(closeCode, "this host is not a member any more");
  }

  /** The connected hosts whose agents do not support this `APIVERSION/KIND`. */
  hostsThatCannotRun(kind: string): string[] {
    return this.#greeted(this.capabilities.without(kind));
  }

  /**
   * For each path of the document: the connected hosts that support its kind but cannot enforce
   * that part.
   */
  hostsThatCannotEnforce(document: ResourceDocument): [path: string, hosts: string[]][] {
    return [...this.capabilities.unableTo(document)]
      .map(([path, hosts]): [string, string[]] => [path, this.#greeted(hosts)])
      .filter(([, hosts]) => hosts.length > 0);
  }

  /** Each distinct announcement of capabilities, with its connected hosts. */
  connectedBuilds(): { readonly announced: readonly string[]; readonly hosts: string[] }[] {
    return this.capabilities.builds
      .map(({ announced, hosts }) => ({ announced, hosts: this.#greeted([...hosts]) }))
      .filter(({ hosts }) => hosts.length > 0);
  }

  #greeted(hosts: readonly string[]): string[] {
    const isGreeted = (host: string): boolean =>
      (this.#sessions.get(host)?.state ?? "awaiting_hello") !== "awaiting_hello";
    return hosts.filter(isGreeted).sort();
  }

  /**
   * The version number under which the host's agent runs the newest configuration. Undefined: it is
   * disconnected or behind.
   */
  currentNumberOf(host: string): Position | undefined {
    const session = this.#sessions.get(host);
    const isCurrent = session?.acked !== undefined && session.acked === this.#latest?.position;
    return isCurrent ? session.running : undefined;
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

  /**
   * Records the expiry of the host's own certificate, as last issued or presented. The map is
   * bounded by the stored hosts.
   */
  noteCertificate(host: string, expiresAtMs: number): void {
    const before = this.#certificateExpiries.get(host) ?? 0;
    this.#certificateExpiries.set(host, Math.max(before, expiresAtMs));
  }

  /** Like noteCertificate(), but replaces a later expiry, which a wrong clock may have caused. */
  noteIssued(host: string, expiresAtMs: number): void {
    this.refusals.forget(host);
    this.#certificateExpiries.set(host, expiresAtMs);
  }

  certificateExpiryOf(host: string): number | undefined {
    return this.#certificateExpiries.get(host);
  }

  /** The expiry of the certificate that the host last reported to have on its disk. */
  storedCertificateExpiryOf(host: string): number | undefined {
    return this.#statuses.get(host)?.storage?.certificateNotAfterMs;
  }

  close(): void {
    this.gossip.stop();
    this.#pushes.stop();
    for (const session of [...this.#waiting, ...this.#sessions.values()])
      session.close(1001, "server is stopping");
  }

  /** Pushes to all sessions, and returns the pause in milliseconds. */
  #push(): number {
    let pauseMs = 0;
    for (const session of [...this.#sessions.values()]) {
      session.offerRevocations();
      session.offerCredentials();
      pauseMs += PAUSE_MS.session;
      if (session.offer()) pauseMs += PAUSE_MS.version;
      else session.offerGossip();
    }
    return Math.min(Math.max(COALESCE_MS, pauseMs), GATHER_MAX_MS);
  }

  #onSessionChanged(session: AgentSession): void {
    this.#waiting.delete(session);
    if (this.#sessions.get(session.host) !== session) return; // It is not the host's active session.
    const isConnected = session.state !== "closed";
    if (!isConnected) {
      this.#sessions.delete(session.host);
      this.cloneDetector.vacated(session);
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
      storage: session.storage,
      since:
        before !== undefined && before.isConnected === isConnected
          ? before.since
          : this.#deps.clock.wallMs(),
    });
  }
}
