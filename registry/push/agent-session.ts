// The state machine of one connected agent's session, from its hello to its end.
//
//   awaiting_hello --hello--> pending --admit()--> current <--ack, nack-- awaiting
//                                                |                      ^
//                                                +--offer--> sending ---+     any --timeout, bad message, replaced--> closed
//
// Until it is admitted, a session does not represent its host, because a clone may have the same
// certificate (clone-detector.ts). Only one config version is in flight at a time; after the
// agent's reply, only the newest is sent. A version that does not affect the host is skipped and
// counts as acknowledged. Each message is sent once the socket has accepted the previous one, so a
// slow agent buffers at most one.

import {
  type AgentMessage,
  parseAgentMessage,
  type RevocationsReply,
  type StorageReport,
} from "#agent/api/messages/agent-messages.ts";
import type { EdgeReport } from "#agent/api/messages/edge-report.ts";
import type { TaskProblemsReport, WarningsReport } from "#agent/api/messages/host-report.ts";
import {
  QUERY_NAMES,
  type QueryBodies,
  type QueryName,
  type QueryResult,
  specOf,
} from "#agent/api/messages/queries.ts";
import type { RolloutReport } from "#agent/api/messages/rollout-report.ts";
import type { StageReport } from "#agent/api/messages/stage-report.ts";
import { REPORT_TEXT_CHARS_MAX } from "#agent/api/session/host-report.ts";
import type { ServerList } from "#agent/api/session/server-list.ts";
import {
  CLONE_CLOSE_CODE,
  NOT_ENTITLED_CLOSE_CODE,
  type ServerMessage,
  WELCOME_FEATURE,
} from "#agent/api/session/session.ts";
import type { TrustUpdate } from "#agent/api/session/trust.ts";
import { assert } from "#agent/base/assert.ts";
import type { Timer } from "#agent/base/clock.ts";
import { messageOf } from "#agent/base/errors.ts";
import { VERSION } from "#agent/base/release.ts";
import { err, ok } from "#agent/base/result.ts";
import type { RuntimeDeps } from "#agent/base/runtime-deps.ts";
import {
  PendingQueries,
  type QueryFailure,
  type Reply,
} from "#agent/contracts/mesh/pending-queries.ts";
import type { HostView } from "#registry/model/host-view.ts";
import { withoutUrlSecrets } from "#registry/model/redact.ts";
import type { Publication } from "#registry/model/units.ts";
import { RevocationFeed, type RevocationFeeds } from "#registry/revocation/revocation-feeds.ts";
import type { HostRecord, Position, SealedSecret } from "#registry/store/store.ts";
import type { Candidate } from "./clone-detector.ts";
import { SILENCE_WHEN_LOST_MAX_MS } from "./clone-detector.ts";
import { CredentialOffer } from "./credential-offer.ts";
import type { GossipPool, MemberFeed } from "./gossip-pool.ts";
import { findIncompatibility, type Incompatibility } from "./incompatible-agent.ts";
import { PushThrottle } from "./push-throttle.ts";
import { type FeedDeps, VersionFeed } from "./version-feed.ts";

/** Timeout for the agent's hello. */
export const HELLO_TIMEOUT_MS = 10_000;
/**
 * Timeout for receiving and acknowledging a version. A slower agent is disconnected and starts
 * over. It starts again after a message has waited for those of other sessions.
 */
export const ACK_TIMEOUT_MS = 30_000;
/**
 * How long a possibly lagging server sends nothing to an agent with a newer version. After that,
 * its state is assumed to be restored from a backup.
 */
export const CATCH_UP_MS = 15_000;
/** The characters of a message that take as long as one item of a slice. */
const CHARS_PER_ITEM = 8_192;

/** Application WebSocket close codes (RFC 6455 7.4.2 reserves 4000-4999 for applications). */
export const CLOSE = {
  badMessage: 4400,
  notEntitled: NOT_ENTITLED_CLOSE_CODE,
  /** Removed for absence. Unlike after `notEntitled`, the host may rejoin automatically. */
  wasAbsent: 4404,
  tooSlow: 4408,
  replaced: 4409,
  clone: CLONE_CLOSE_CODE,
} as const;

const QUERY_FAILURES: Readonly<Record<QueryFailure, string>> = {
  busy: "its agent has too many pending requests: try again",
  timeout: "its agent did not respond in time: try again",
  cancelled: "its agent disconnected meanwhile: try again",
};

/** A close frame holds 123 bytes (RFC 6455 5.5). Reasons may quote the agent, which chooses their length and characters. */
const closeReason = (reason: string): string => reason.replaceAll(/[^ -~]/g, "?").slice(0, 120);

export interface SessionSocket {
  /** Resolves when the bytes are written; rejects if the connection is closed. */
  send(text: string): Promise<void>;
  close(code: number, reason: string): void;
  /**
   * Pings the peer. False if it has been silent for `silenceMaxMs`, or the connection is closed.
   */
  isAlive(silenceMaxMs: number): Promise<boolean>;
  /** The time since the peer's last frame. */
  silentMs(): number;
}

export type SessionState =
  | "awaiting_hello"
  | "pending"
  | "current"
  | "sending"
  | "awaiting"
  | "closed";

/** Counts pushes, for the server's metrics. */
export interface PushMeter {
  /** `tookMs` is the time to sign the version and write it to the socket. */
  pushed(bytes: number, tookMs: number): void;
  pushFailed(): void;
  /** `afterMs` is the time from the version's publication to the agent's acknowledgement. */
  converged(afterMs: number): void;
  rejected(): void;
}

/** The hub passes these on to each session. */
export interface SessionHooks extends Pick<FeedDeps, "receiptFor"> {
  /** Called with the unverified receipt of a hello. Returns whether it is valid. */
  readonly onReceipt?: (receipt: string) => boolean;
  /** Called for each traffic report, with the host name from the certificate. */
  readonly onEdgeReport?: (host: string, report: EdgeReport) => void;
  readonly onStageReport?: (host: string, report: StageReport) => void;
  readonly onRolloutReport?: (host: string, report: RolloutReport) => void;
  /** Returns undefined if the secret cannot be decrypted. Absent: no agent receives secrets. */
  openSecret?(secret: SealedSecret): string | undefined;
}

export interface SessionDeps extends SessionHooks, FeedDeps, RuntimeDeps {
  readonly meter?: PushMeter;
  /** When `latest` was published, on the monotonic clock. */
  publishedAtMs(): number;
  readonly socket: SessionSocket;
  latest(): Publication | undefined;
  /** Whether another server may have sent the agent a version that this one has not read yet. */
  mayLag?(): boolean;
  /** The host's record as of `latest`. */
  recordOf(host: string): HostRecord | undefined;
  /** Whether the hub is about to offer a version to all sessions. */
  isOfferDue(): boolean;
  /** Records the hello's capabilities, which determine what `latest` contains for this host. */
  recordCapabilities(capabilities: readonly string[]): void;
  /** Called after the session was closed for that reason. */
  onIncompatible(incompatibility: Incompatibility): void;
  readonly gossip: GossipPool;
  readonly revocations: RevocationFeeds;
  /** Called after a valid hello. The hub must call admit() or close(), now or later. */
  claim(session: AgentSession): void;
  /** Called on admission, after each ack, nack and storage report, and at the end. */
  changed(session: AgentSession): void;
}

export interface Nack extends Position {
  readonly reasons: readonly string[];
  readonly atMs: number;
}

/** The authenticated peer of a session. */
export interface AgentPeer extends Candidate {
  /** The address at which it reached this server. */
  readonly localAddress?: string | undefined;
}

export class AgentSession {
  /** The host name from the connection's certificate. */
  readonly host: string;
  readonly remoteAddress: string | undefined;
  readonly ownAddresses: readonly string[];
  readonly processId: string | undefined;
  /** Wall time at which the session began. */
  readonly sinceMs: number;
  /** Undefined before the hello. */
  revocations: RevocationFeed | undefined;
  readonly #localAddress: string | undefined;
  readonly #deps: SessionDeps;
  #state: SessionState = "awaiting_hello";
  #deadline: Timer;
  #feed: VersionFeed | undefined;
  #capabilities: readonly string[] = [];
  /** The config version that the agent ran at its hello. */
  #ran: Position = { epoch: 0, version: 0 };
  /** Does not reference the Publication, so that a hung agent pins little memory. */
  #offered: { readonly position: Position; readonly view: HostView } | undefined;
  #offerPublishedAtMs = 0;
  /**
   * The host's addresses and grants at the last offer. A change forces a push, because the agent
   * compiles and requests certificates only on a new version.
   */
  #hostFingerprint: string | undefined;
  /** The next version is sent even if its units are the same. */
  #isVersionOwed = false;
  /** After a rotation of the mesh secret, the agent needs a new receipt as evidence for a restore. */
  #hasInvalidReceipt = false;
  #acked: Position | undefined;
  #running: Position | undefined;
  #nack: Nack | undefined;
  #storage: StorageReport | undefined;
  /** The agent's latest report. */
  taskProblems: TaskProblemsReport["problems"] | undefined;
  /** The agent's latest report. Undefined: it has none. */
  warnings: WarningsReport["warnings"] | undefined;
  #agentVersion = "";
  #members: MemberFeed | undefined;
  readonly #credentials = new CredentialOffer();
  readonly #queries: PendingQueries<QueryName>;
  /** The queries that the agent's hello announced. */
  #queryNames: readonly QueryName[] = [];
  /** The number of solicited replies with QuerySpec.isRefunded. */
  refundedReplies = 0;
  #isCatchingUp = false;
  readonly #throttle = new PushThrottle();
  #isThrottled = false;

  constructor(peer: AgentPeer, deps: SessionDeps) {
    this.host = peer.host;
    this.#localAddress = peer.localAddress;
    this.remoteAddress = peer.remoteAddress;
    this.ownAddresses = peer.ownAddresses ?? [];
    this.processId = peer.processId;
    this.sinceMs = deps.clock.wallMs();
    this.#deps = deps;
    this.#queries = new PendingQueries(deps.timers, (query) => this.#post(query));
    this.#deadline = deps.timers.after(HELLO_TIMEOUT_MS, () =>
      this.close(CLOSE.tooSlow, "no hello in time"),
    );
  }

  get state(): SessionState {
    return this.#state;
  }
  get acked(): Position | undefined {
    return this.#acked;
  }
  /**
   * The agent's own number for the version that counts as `acked`. It is lower if later versions
   * did not affect the host.
   */
  get running(): Position {
    return this.#running ?? this.#ran;
  }
  get nack(): Nack | undefined {
    return this.#nack;
  }
  /** The agent's latest report. */
  get storage(): StorageReport | undefined {
    return this.#storage;
  }
  get agentVersion(): string {
    return this.#agentVersion;
  }

  receive(text: string): void {
    if (this.#state === "closed") return;
    const message = parseAgentMessage(text);
    if (message.ok && "storage" in message.value) this.#storage = message.value.storage;
    if (!message.ok) this.close(CLOSE.badMessage, message.error);
    else if (message.value.type === "hello") this.#greet(message.value);
    else if (
      message.value.type === "edges" ||
      message.value.type === "rollouts" ||
      message.value.type === "tasks" ||
      message.value.type === "stage"
    )
      this.#onReport(message.value);
    else if (message.value.type === "warnings") this.#onWarnings(message.value);
    else if (message.value.type === "reply") this.#onReply(message.value);
    else if (message.value.type === "storage") this.#onStorage();
    else if (message.value.type === "revocations") this.#onRevocations(message.value);
    else this.#onAckOrNack(message.value);
  }

  #onRevocations({ confirmed, lines = [] }: RevocationsReply): void {
    if (this.revocations === undefined || !this.#deps.revocations.handBack(this.host, lines))
      this.close(CLOSE.badMessage, "unexpected or forged revocations");
    else if (confirmed !== undefined) this.revocations.confirmed = confirmed;
  }

  /** A pending session stores them too, because the agent does not repeat them. */
  #onWarnings({ warnings }: WarningsReport): void {
    if (this.#state === "awaiting_hello") this.close(CLOSE.badMessage, "warnings before hello");
    // Every reader sees them. Redaction can lengthen a text, which other servers would reject.
    const redacted = warnings.map((warning) => ({
      ...warning,
      message: withoutUrlSecrets(warning.message).slice(0, REPORT_TEXT_CHARS_MAX),
    }));
    this.warnings = redacted.length === 0 ? undefined : redacted;
  }

  #onStorage(): void {
    if (this.#state === "awaiting_hello") this.close(CLOSE.badMessage, "storage before hello");
    else if (this.#isAdmitted) this.#deps.changed(this);
  }

  #onReport(report: TaskProblemsReport | EdgeReport | RolloutReport | StageReport): void {
    if (this.#state === "awaiting_hello") this.close(CLOSE.badMessage, "traffic before hello");
    else if (this.#state === "pending") return;
    else if (report.type === "tasks") this.taskProblems = report.problems;
    else if (report.type === "edges") this.#deps.onEdgeReport?.(this.host, report);
    else if (report.type === "stage") this.#deps.onStageReport?.(this.host, report);
    else this.#deps.onRolloutReport?.(this.host, report);
  }

  /**
   * Sends the latest version if the agent needs it; if one is in flight, after its reply. True: a
   * version is being sent, preceded by any gossip update.
   */
  offer(): boolean {
    const [publication, feed] = [this.#deps.latest(), this.#feed];
    if (this.#state !== "current" || publication === undefined || feed === undefined) return false;
    if (this.#isThrottled) return false;
    const { position } = publication;
    if (position === this.#offered?.position || (this.#isCatchingUp && this.#isAhead)) return false;
    const view = publication.viewFor(this.host);
    const isNeeded = this.#isNeeded(publication) || !feed.has(view);
    this.#offered = { position, view };
    if (!isNeeded) {
      feed.settle(view);
      this.#acked = position;
      this.#deps.changed(this);
      return false;
    }
    this.#state = "sending";
    this.#offerPublishedAtMs = this.#deps.publishedAtMs();
    this.#throttle.sent(this.#deps.clock.nowMs());
    this.#startAckTimeout();
    void this.#send(feed, position, view);
    return true;
  }

  #startAckTimeout(): void {
    this.#deadline = this.#deps.timers.after(ACK_TIMEOUT_MS, () =>
      this.close(CLOSE.tooSlow, "timed out waiting for the agent to acknowledge a version"),
    );
  }

  /**
   * Whether the agent needs this version even if it has all its units. Also resets the flags that
   * force a push.
   */
  #isNeeded({ position: { epoch, version }, overlay }: Publication): boolean {
    const record = this.#deps.recordOf(this.host);
    const fingerprint = JSON.stringify([
      record?.addresses,
      record?.claims,
      record?.serviceAccounts,
    ]);
    const isOwed = this.#isVersionOwed || this.#nack !== undefined;
    const hasMoved = fingerprint !== this.#hostFingerprint;
    this.#hostFingerprint = fingerprint;
    this.#isVersionOwed = false;
    const acked = this.#acked;
    if (acked !== undefined) return isOwed || hasMoved || epoch !== acked.epoch;
    // An agent that has the newest version needs no push, so a server restart causes no push storm.
    const isNewest = epoch === this.#ran.epoch && version === this.#ran.version;
    // But a new process joins a staged change only at a push, because its stored stage may be over.
    const isStaging = overlay?.changes.some((change) => "stage" in change.unitFor(this.host));
    return this.#hasInvalidReceipt || !isNewest || isStaging === true;
  }

  offerRevocations(): void {
    if (this.#isAdmitted) for (const message of this.revocations?.due() ?? []) this.#post(message);
  }

  /** Sends the latest gossip members and keys, if they changed. */
  offerGossip(): void {
    this.offerRevocations(); // first, or the agent could pass a new key on to a revoked host
    const message = this.#isAdmitted ? this.#members?.() : undefined;
    if (message !== undefined) this.#post(message);
  }

  /** Sends changed credentials. Call it before offering the version that needs them. */
  offerCredentials(): void {
    const { latest, openSecret } = this.#deps;
    const publication = latest();
    if (!this.#isAdmitted || !publication || !openSecret) return;
    const secrets = publication.secretsFor(this.host);
    for (const message of this.#credentials.due(secrets, openSecret)) {
      // Force a version, because its acknowledgement proves that the agent has read the credentials
      // sent before it.
      this.#isVersionOwed = true;
      this.#post(message);
    }
  }

  offerServers(list: ServerList | undefined): void {
    if (this.#isAdmitted && list !== undefined) this.#post(list);
  }

  offerTrust(update: TrustUpdate | undefined): void {
    if (this.#isAdmitted && update !== undefined) this.#post(update);
  }

  get #isAdmitted(): boolean {
    return !["awaiting_hello", "pending", "closed"].includes(this.#state);
  }

  #post(message: ServerMessage): void {
    this.#write(JSON.stringify(message)).catch((cause: unknown) =>
      this.close(1011, `sending failed: ${messageOf(cause)}`),
    );
  }

  close(code: number, reason: string): void {
    if (this.#state === "closed") return;
    // A clone reconnects every few seconds, and was already logged once (clone-detector.ts).
    const level = code === CLOSE.clone ? "debug" : "warn";
    const why = closeReason(reason);
    this.#deps.log[level]("agent session closed", { host: this.host, code, reason: why });
    this.#deps.socket.close(code, why);
    this.ended();
  }

  /** The agent's pings are missing, so it may have moved to another server. */
  get isSilent(): boolean {
    return this.#deps.socket.silentMs() >= SILENCE_WHEN_LOST_MAX_MS;
  }

  isAlive(silenceMaxMs: number): Promise<boolean> {
    return this.#state === "closed"
      ? Promise.resolve(false)
      : this.#deps.socket.isAlive(silenceMaxMs);
  }

  /** Cleans up after the connection has closed. */
  ended(): void {
    if (this.#state === "closed") return;
    this.#state = "closed";
    this.#deadline.cancel();
    this.#queries.cancel();
    this.#deps.log.debug("agent session ended", { host: this.host });
    this.#deps.changed(this);
  }

  /** Resolves within the query's timeout, and never rejects. */
  async query<Name extends QueryName>(
    name: Name,
    body: QueryBodies[Name],
  ): Promise<QueryResult<Name>> {
    if (!this.#queryNames.includes(name)) return err("its agent lacks this feature: upgrade it");
    const reply = await this.#queries.query(name, body, specOf(name));
    if (!reply.ok) return err(QUERY_FAILURES[reply.error]);
    const { result, error = "nothing" } = reply.value;
    if (result === undefined) return err(`its agent says: ${error}`);
    return ok(result) as QueryResult<Name>; // parseAgentMessage() has validated it
  }

  #onReply(reply: Reply<QueryName>): void {
    if (this.#queries.onReply(reply) && specOf(reply.name).isRefunded) this.refundedReplies++;
  }

  #greet(hello: Extract<AgentMessage, { type: "hello" }>): void {
    if (this.#state !== "awaiting_hello") {
      this.close(CLOSE.badMessage, "a second hello");
      return;
    }
    if (hello.host !== this.host) {
      this.close(CLOSE.notEntitled, "the host in hello does not match the certificate");
      return;
    }
    const incompatibility = findIncompatibility(hello);
    if (incompatibility !== undefined) {
      this.close(CLOSE.badMessage, `${incompatibility.reason}: ${incompatibility.hint}`);
      this.#deps.onIncompatible(incompatibility);
      return;
    }
    if (hello.features.includes(WELCOME_FEATURE))
      this.#post({ type: "welcome", serverVersion: VERSION });
    this.#capabilities = hello.capabilities;
    this.#queryNames = QUERY_NAMES.filter((name) => hello.features.includes(name));
    this.#agentVersion = hello.agentVersion;
    this.#members = this.#deps.gossip.feedFor(this.host, this.#localAddress, hello.members);
    this.revocations =
      hello.revocations && new RevocationFeed(this.#deps.revocations, hello.revocations);
    const { host, agentVersion, version } = hello;
    this.#deps.log.debug("agent session opened", {
      host,
      address: this.remoteAddress,
      agentVersion,
      version,
    });
    this.#hasInvalidReceipt =
      hello.receipt !== undefined && this.#deps.onReceipt?.(hello.receipt) === false;
    this.#feed = new VersionFeed(hello, this.#deps);
    this.#ran = { epoch: hello.epoch, version: hello.version };
    this.#deadline.cancel();
    this.#state = "pending";
    this.#deps.claim(this);
  }

  /** Makes this the active session of its host. */
  admit(): void {
    if (this.#state !== "pending") return;
    this.#state = "current";
    this.#deps.recordCapabilities(this.#capabilities);
    this.#capabilities = [];
    this.#isCatchingUp = this.#isAhead && this.#deps.mayLag?.() === true;
    if (this.#isCatchingUp) this.#deps.timers.after(CATCH_UP_MS, () => this.#endCatchUp());
    else this.#warnIfAhead();
    this.#deps.changed(this);
    this.offerGossip();
    this.offerCredentials();
    this.offer();
  }

  /** The agent's hello named a newer version than this server has. */
  get #isAhead(): boolean {
    const position = this.#deps.latest()?.position;
    return this.#ran.epoch === position?.epoch && this.#ran.version > position.version;
  }

  #endCatchUp(): void {
    this.#isCatchingUp = false;
    if (this.#state === "closed" || !this.#isAhead) return;
    this.#warnIfAhead();
    this.offer();
  }

  #warnIfAhead(): void {
    if (!this.#isAhead) return;
    this.#deps.log.error(
      "agent runs a newer config version than this server and will reject its pushes; if the state was restored from a backup, start `meshctl server --new-epoch` once",
      {
        host: this.host,
        agentVersion: this.#ran.version,
        serverVersion: this.#deps.latest()?.position.version,
      },
    );
  }

  async #send(feed: VersionFeed, position: Position, view: HostView): Promise<void> {
    const { clock, meter } = this.#deps;
    const startMs = clock.nowMs();
    try {
      const { ahead, last } = await feed.transfer(position, view);
      this.#deps.log.debug("sending a version", {
        host: this.host,
        version: position.version,
        messages: ahead.length + 1,
      });
      this.offerGossip(); // in the same event loop iteration, so that both messages share one write
      let chars = 0;
      for (const message of ahead) chars += await this.#write(await this.#encodeInTurn(message));
      const text = await this.#encodeInTurn(last);
      assert(this.#offered?.position === position, "an agent has one version in flight at a time");
      // The reply can arrive before send() resolves.
      if (this.#state === "sending") this.#state = "awaiting";
      chars += await this.#write(text);
      if (this.#state !== "closed") meter?.pushed(chars, clock.nowMs() - startMs);
    } catch (cause) {
      if (this.#state !== "closed") meter?.pushFailed();
      this.close(1011, `sending failed: ${messageOf(cause)}`);
    }
  }

  /** A socket can accept megabytes without a pause, so the messages of all sessions share slices. */
  async #encodeInTurn(message: ServerMessage): Promise<string> {
    const { slices } = this.#deps;
    const isQueued = slices.isFull;
    if (isQueued) this.#deadline.cancel();
    const encode = () => (this.#state === "closed" ? "" : JSON.stringify(message));
    const text = await slices.run(encode, ({ length }) => length / CHARS_PER_ITEM);
    if (isQueued && this.#state === "sending") this.#startAckTimeout();
    return text;
  }

  /** Resolves to the length of the text that was sent. */
  #write(text: string): Promise<number> {
    if (this.#state === "closed") return Promise.resolve(0);
    const { length } = text;
    return this.#deps.socket.send(text).then(() => length);
  }

  #onAckOrNack(reply: Extract<AgentMessage, { type: "ack" | "nack" }>): void {
    const offered = this.#offered;
    const { epoch, version } = offered?.position ?? { epoch: -1, version: -1 };
    if (
      this.#state !== "awaiting" ||
      offered === undefined ||
      reply.epoch !== epoch ||
      reply.version !== version
    ) {
      this.close(CLOSE.badMessage, "ack or nack for a version that was not sent");
      return;
    }
    this.#deadline.cancel();
    if (reply.type === "ack") {
      assert(this.#feed !== undefined, "a version is sent only after the hello");
      // The first version of a session may have been published long before the agent connected.
      if (this.#acked !== undefined)
        this.#deps.meter?.converged(this.#deps.clock.nowMs() - this.#offerPublishedAtMs);
      this.#deps.log.debug("agent acknowledged a version", { host: this.host, version });
      this.#acked = offered.position;
      this.#running = offered.position;
      this.#nack = undefined;
      this.#feed.settle(offered.view);
    } else {
      // The agent may have discarded a rejected version's units, so everything sent since the last
      // ack is sent again.
      const { reasons } = reply;
      this.#deps.meter?.rejected();
      const level = reasons.join() === this.#nack?.reasons.join() ? "debug" : "warn";
      this.#nack = { epoch, version, reasons, atMs: this.#deps.clock.wallMs() };
      this.#deps.log[level]("agent refused a version", { host: this.host, version, reasons });
    }
    this.#state = "current";
    this.#deps.changed(this);
    const isBehind = this.#deps.latest()?.position !== offered.position;
    const throttleMs = this.#throttle.onReply(this.#deps.clock.nowMs(), isBehind);
    this.#isThrottled = throttleMs > 0;
    if (this.#isThrottled)
      this.#deadline = this.#deps.timers.after(throttleMs, () => this.#endThrottle());
    else this.#endThrottle();
  }

  #endThrottle(): void {
    this.#isThrottled = false;
    if (!this.#deps.isOfferDue()) this.offer();
  }
}
