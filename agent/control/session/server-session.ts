// The agent's session with the config server: one connection at a time, reconnecting for as long as
// the agent runs.
//
//   waiting --timer--> connecting --onOpen, hello--> open
//      ^----- onClose, timeout, invalid message (backoff, next server) -----/
//
// Sockets, clock and randomness are injected, so that unit tests run it unchanged. Messages
// go to the ConfigApplier in order: a delta is verified and compiled before the next message is
// handled.

import type { AgentMessage, StorageReport } from "#agent/api/messages/agent-messages.ts";
import type { EdgeReport } from "#agent/api/messages/edge-report.ts";
import type { TaskProblemsReport, WarningsReport } from "#agent/api/messages/host-report.ts";
import type { QueryHandlers, QueryName } from "#agent/api/messages/queries.ts";
import type { RolloutReport } from "#agent/api/messages/rollout-report.ts";
import type { StageReport } from "#agent/api/messages/stage-report.ts";
import type { AgentWarning } from "#agent/api/session/admin.ts";
import type { DeltaMessage } from "#agent/api/session/deltas.ts";
import type { MemberChange } from "#agent/api/session/gossip.ts";
import { RESTORE_CLOSE_CODE } from "#agent/api/session/restore.ts";
import {
  CLONE_CLOSE_CODE,
  NOT_ENTITLED_CLOSE_CODE,
  originalInCloneReason,
  SESSION_PROTOCOL,
  type ServerMessage,
  WELCOME_FEATURE,
} from "#agent/api/session/session.ts";
import type { TrustUpdate } from "#agent/api/session/trust.ts";
import { type Random, SLACK_MS, type Timer } from "#agent/base/clock.ts";
import { messageOf } from "#agent/base/errors.ts";
import { err } from "#agent/base/result.ts";
import type { RuntimeDeps } from "#agent/base/runtime-deps.ts";
import { Serial } from "#agent/base/serial.ts";
import type { Query } from "#agent/contracts/mesh/pending-queries.ts";
import { type ConfigApplier, isAbandoned, reasonsOf } from "#agent/control/config/applier.ts";
import type { PoolList } from "#agent/control/gossip/member-list.ts";
import type { GatewaySecrets } from "#agent/control/identity/gateway-secrets.ts";
import type { HostRevocations } from "#agent/control/state/host-revocations.ts";
import { RECONNECT_MAX_MS, ServerChoice } from "#agent/control/state/server-choice.ts";
import { DeltaReader, type VerifySigned } from "./delta-reader.ts";
import { withoutFaults, withoutPeers } from "./previous-reports.ts";
import { parseServerMessage } from "./server-messages.ts";

export interface Connection {
  send(text: string): void;
  ping(): void;
  /** onClose may or may not follow. */
  close(): void;
}
export interface ConnectionEvents {
  /**
   * The server's certificate and SPIFFE ID have been verified. `notAfterMs` is the wall time at
   * which the first of the connection's two certificates ends.
   */
  onOpen(notAfterMs: number): void;
  onText(text: string): void;
  onPong(): void;
  /**
   * The last event, even if the connection never opened. `closed` is the server's close code and
   * reason (RFC 6455 7.1.5).
   */
  onClose(reason: string, closed?: { readonly code: number; readonly text: string }): void;
}
export interface Transport {
  /** Never emits events synchronously. */
  connect(serverUrl: string, events: ConnectionEvents): Connection;
}

export interface SessionConfig {
  readonly host: string;
  readonly agentVersion: string;
  /** This agent's capabilities. See the hello message. */
  readonly capabilities: () => readonly string[];
  /** https URLs, tried in order. */
  readonly servers: readonly string[];
}

export interface SessionDeps extends RuntimeDeps {
  readonly transport: Transport;
  readonly applier: ConfigApplier;
  readonly verifySigned: VerifySigned;
  /** If undefined, this agent ignores gossip member lists. */
  readonly pool?: Pick<PoolList, "tags" | "apply"> | undefined;
  readonly revocations?: HostRevocations | undefined;
  /** The hello announces their names, and the server sends no other query. */
  readonly queries?: Partial<QueryHandlers> | undefined;
  /** If undefined, this agent reports nothing about its disk. */
  readonly storage?: { readonly report: StorageReport } | undefined;
  /** Stores gateway secrets. */
  readonly credentials?: Pick<GatewaySecrets, "receive" | "discardPartial"> | undefined;
  /** If undefined, this agent uses only its configured servers. */
  readonly choice?: ServerChoice | undefined;
  onTrustUpdate?(update: TrustUpdate): void;
  /** Called when a connection to this URL closes before it has opened. */
  onConnectFailure?(server: string): void;
  /** Called when the server removes this host from the mesh during a session. */
  onRemoved?: (() => void) | undefined;
  /** Called with the URL of a server that rejected the session because it was restored. */
  onRestorePending?(server: string): void;
  readonly random: Random;
}

export const PING_INTERVAL_MS = 1_000;
/**
 * The server counts as dead after this long without a message or pong. With the ping interval,
 * detection takes at most 3 s.
 */
export const SILENCE_MAX_MS = 2_000;
/** Keeps acks and storage reports together below the server's limit of 100 messages a second. */
const STORAGE_REPORT_DELAY_MS = 25;
/** These wait for the versions that arrived before them. */
const ORDERED_QUERIES: readonly string[] = ["upgrade", "decision"] satisfies QueryName[];
const NACK_REASONS_MAX = 32;
const NACK_REASON_CHARS_MAX = 1_024;

export interface SessionStatus {
  readonly state: "stopped" | "waiting" | "connecting" | "open";
  readonly server: string | undefined;
  /** From the open session's welcome. Absent: there was none. */
  readonly serverVersion?: string | undefined;
  /** When the state was entered (monotonic clock). */
  readonly sinceMs: number;
  readonly lastError: string | undefined;
  readonly lastNack: readonly string[] | undefined;
  /**
   * Address of the other machine with this host's name, if the server rejects this one as its
   * clone.
   */
  readonly copyOf: string | undefined;
}

/**
 * Per-connection state, so that late events of an earlier connection cannot affect the current one.
 */
interface Attempt {
  connection: Connection | undefined;
  receivedAtMs: number;
  /** When to reconnect, because a certificate of this connection ends (monotonic clock). */
  replaceAtMs: number;
  readonly queue: Serial;
  /** The warnings that this session has sent last, as JSON. */
  warningsText?: string;
  /** The last StorageReport sent, as JSON. */
  storageText?: string;
  storageTimer?: Timer | undefined;
}

export class ServerSession {
  readonly #config: SessionConfig;
  readonly #deps: SessionDeps;
  readonly #choice: ServerChoice;
  readonly #deltas: DeltaReader;
  #attempt: Attempt | undefined;
  #timer: Timer | undefined;
  #status: SessionStatus = {
    state: "stopped",
    server: undefined,
    sinceMs: 0,
    lastError: undefined,
    lastNack: undefined,
    copyOf: undefined,
  };

  constructor(config: SessionConfig, deps: SessionDeps) {
    this.#config = config;
    this.#deps = deps;
    this.#deltas = new DeltaReader(config.host, deps.verifySigned);
    this.#choice = deps.choice ?? new ServerChoice(config, deps);
  }

  get status(): SessionStatus {
    return this.#status;
  }

  start(): void {
    if (this.#status.state === "stopped") this.#connect();
  }

  stop(): void {
    this.#attempt?.connection?.close();
    this.#attempt = undefined;
    this.#timer?.cancel();
    this.#setStatus({ state: "stopped", server: undefined });
  }

  /** Closes the connection and reconnects at once, for example to use a renewed certificate. */
  reconnect(): void {
    if (this.#status.state === "stopped") return;
    this.#attempt?.connection?.close();
    this.#attempt = undefined;
    this.#timer?.cancel();
    this.#connect();
  }

  /** Stores a server's new URLs, and connects to the first one. */
  moveTo(urls: readonly string[]): void {
    this.#deps.log.info("config server has a new address", { urls });
    this.#choice.moveTo(urls);
    this.reconnect();
  }

  /** A server of 0.1.0 sends no welcome, and ends the session at a field that it lacks. */
  get #isStrict(): boolean {
    return this.#status.serverVersion === undefined;
  }

  /** Returns false if no server is connected. The report is then dropped. */
  report(report: EdgeReport | RolloutReport | StageReport | TaskProblemsReport): boolean {
    const attempt = this.#attempt;
    if (attempt === undefined || this.#status.state !== "open") return false;
    this.#send(attempt, this.#isStrict && report.type === "edges" ? withoutFaults(report) : report);
    return true;
  }

  /** Sends the report if it has changed. A new session begins without warnings. */
  reportWarnings(full: WarningsReport): void {
    const report = this.#isStrict ? withoutPeers(full) : full;
    const attempt = this.#attempt;
    if (attempt === undefined || this.#status.state !== "open") return;
    const text = JSON.stringify(report.warnings);
    if (text !== (attempt.warningsText ?? "[]")) this.#send(attempt, report);
    attempt.warningsText = text;
  }

  /** Sends the storage report soon if it has changed, unless an ack carries it first. */
  reportStorage(): void {
    const attempt = this.#attempt;
    if (attempt === undefined || this.#status.state !== "open") return;
    if (JSON.stringify(this.#deps.storage?.report) === attempt.storageText) return;
    attempt.storageTimer ??= this.#deps.timers.after(STORAGE_REPORT_DELAY_MS, () => {
      const storage = this.#takeStorageReport(attempt);
      if (storage !== undefined) this.#send(attempt, { type: "storage", storage });
    });
  }

  #takeStorageReport(attempt: Attempt): StorageReport | undefined {
    attempt.storageTimer?.cancel();
    attempt.storageTimer = undefined;
    const report = this.#deps.storage?.report;
    attempt.storageText = JSON.stringify(report);
    return report;
  }

  #connect(): void {
    const { servers, connectTimeoutMs } = this.#choice;
    const [server] = servers;
    if (server === undefined) return; // a token without servers is rejected when it is parsed
    const nowMs = this.#deps.clock.nowMs();
    const attempt: Attempt = {
      connection: undefined,
      receivedAtMs: nowMs,
      replaceAtMs: Number.POSITIVE_INFINITY,
      queue: new Serial(),
    };
    this.#attempt = attempt;
    this.#setStatus({ state: "connecting", server });
    this.#deps.log.debug("connecting to a config server", { server });
    this.#timer = this.#deps.timers.after(connectTimeoutMs, () =>
      this.#fail(attempt, `no response within ${connectTimeoutMs} ms`),
    );
    attempt.connection = this.#deps.transport.connect(server, {
      onOpen: (notAfterMs) => {
        const { clock, random } = this.#deps;
        // At random, because all agents see the same certificate of the server.
        const share = 0.75 + 0.2 * random.unit();
        attempt.replaceAtMs = clock.nowMs() + (notAfterMs - clock.wallMs()) * share;
        this.#sendHello(attempt);
      },
      onText: (text) => this.#onText(attempt, text),
      onPong: () => {
        attempt.receivedAtMs = this.#deps.clock.nowMs();
      },
      onClose: (reason, closed) => {
        if (closed?.code === CLONE_CLOSE_CODE) this.#onRejectedAsClone(attempt, closed.text);
        if (closed?.code === RESTORE_CLOSE_CODE) this.#deps.onRestorePending?.(server);
        if (closed?.code === NOT_ENTITLED_CLOSE_CODE) this.#deps.onRemoved?.();
        if (this.#attempt === attempt && this.#status.state === "connecting")
          this.#deps.onConnectFailure?.(server);
        this.#fail(attempt, reason);
      },
    });
  }

  #sendHello(attempt: Attempt): void {
    if (this.#attempt !== attempt) return;
    const { host, agentVersion, capabilities } = this.#config;
    const { applier, clock, credentials, log, pool } = this.#deps;
    this.#setStatus({ state: "open", server: this.#status.server, lastError: undefined });
    log.info("connected to the config server", { server: this.#status.server });
    attempt.receivedAtMs = clock.nowMs();
    credentials?.discardPartial();
    this.#send(attempt, {
      type: "hello",
      agentVersion,
      host,
      capabilities: capabilities(),
      features: [SESSION_PROTOCOL, WELCOME_FEATURE, ...Object.keys(this.#deps.queries ?? {})],
      ...applier.position,
      receipt: applier.receipt,
      chunks: this.#deltas.startSession(applier.unitHashes),
      members: pool?.tags,
      revocations: this.#deps.revocations?.startSession(),
      storage: this.#takeStorageReport(attempt),
    });
    this.#keepAlive(attempt);
  }

  #keepAlive(attempt: Attempt, isFinalCheck = false): void {
    this.#timer?.cancel();
    // No timer slack for the final check. It would otherwise run with any other overdue timer,
    // before the socket is read.
    const [afterMs, slackMs] = isFinalCheck ? [SLACK_MS, 0] : [PING_INTERVAL_MS, SLACK_MS];
    const dueMs = this.#deps.clock.nowMs() + afterMs;
    const ping = (): void => {
      if (this.#attempt !== attempt) return;
      if (this.#deps.clock.nowMs() >= attempt.replaceAtMs) {
        this.reconnect();
        return;
      }
      // Time in which this thread was blocked (by a compile, for example) does not count against
      // the server.
      const lateMs = Math.max(0, this.#deps.clock.nowMs() - dueMs);
      attempt.receivedAtMs += lateMs;
      const silentMs = this.#deps.clock.nowMs() - attempt.receivedAtMs;
      if (silentMs >= SILENCE_MAX_MS) {
        // Timers run before sockets are read. After a stall, the pong may already be waiting.
        if (lateMs > 0 && !isFinalCheck) this.#keepAlive(attempt, true);
        else this.#fail(attempt, `silent for ${Math.round(silentMs)} ms`);
        return;
      }
      // A long-lived connection resets the backoff, even if no version arrived.
      if (this.#deps.clock.nowMs() - this.#status.sinceMs > RECONNECT_MAX_MS)
        this.#choice.succeeded();
      this.#keepAlive(attempt);
      attempt.connection?.ping();
    };
    this.#timer = this.#deps.timers.after(afterMs - slackMs, ping, slackMs);
  }

  #onText(attempt: Attempt, text: string): void {
    if (this.#attempt !== attempt) return;
    attempt.receivedAtMs = this.#deps.clock.nowMs();
    if (this.#status.copyOf !== undefined) this.#status = { ...this.#status, copyOf: undefined };
    const message = parseServerMessage(text);
    if (!message.ok) {
      this.#fail(attempt, `the server sent an invalid message: ${message.error}`);
      return;
    }
    if (message.value.type === "query" && !ORDERED_QUERIES.includes(message.value.name)) {
      void this.#reply(attempt, message.value);
      return;
    }
    if (message.value.type === "revocations") {
      this.#deps.revocations?.receive(message.value, (reply) => this.#send(attempt, reply));
      return;
    }
    this.#deps.log.debug("message from the config server", {
      type: message.value.type,
      chars: text.length,
    });
    // Handle messages in order. Each task catches its own errors.
    attempt.queue.enqueue(async () => {
      if (this.#attempt !== attempt) return;
      try {
        await this.#handle(attempt, message.value);
      } catch (cause) {
        this.#fail(attempt, `a message failed: ${messageOf(cause)}`);
      }
    });
  }

  async #handle(attempt: Attempt, message: ServerMessage): Promise<void> {
    if (message.type === "packs") this.#gatherPacks(attempt, message.packs);
    else if (message.type === "welcome")
      this.#status = { ...this.#status, serverVersion: message.serverVersion };
    else if (message.type === "delta") await this.#readDelta(attempt, message);
    else if (message.type === "members") this.#changeMembers(attempt, message);
    else if (message.type === "trust") this.#deps.onTrustUpdate?.(message);
    else if (message.type === "servers") this.#choice.update(message);
    else if (message.type === "credentials") await this.#deps.credentials?.receive(message);
    // Not awaited, so that versions do not wait for a reply.
    else if (message.type === "query") void this.#reply(attempt, message);
  }

  /** After a failure, the next hello has no list tag, so the server sends the full list. */
  #changeMembers(attempt: Attempt, change: MemberChange): void {
    const applied = this.#deps.pool?.apply(change);
    if (applied?.ok === false) this.#fail(attempt, applied.error);
  }

  async #reply(attempt: Attempt, query: Query): Promise<void> {
    const { queries = {}, log } = this.#deps;
    const name = query.name as QueryName;
    const handler = Object.hasOwn(queries, name) ? queries[name] : undefined;
    if (handler === undefined) return this.#fail(attempt, "the server sent an unknown query");
    const outcome = await handler(query.body).catch((cause: unknown) => {
      log.error("internal error while serving a query", { query: name, cause: String(cause) });
      return err("internal error in the agent: see its log");
    });
    const reply = outcome.ok ? { result: outcome.value } : { error: outcome.error };
    this.#send(attempt, { type: "reply", name, requestId: query.requestId, ...reply });
  }

  #gatherPacks(attempt: Attempt, packs: readonly string[]): void {
    const failure = this.#deltas.gather(packs);
    if (failure !== undefined) this.#fail(attempt, failure);
  }

  async #readDelta(attempt: Attempt, delta: DeltaMessage): Promise<void> {
    const verified = await this.#deltas.read(delta, this.#deps.applier.unitHashes);
    if (this.#attempt !== attempt) return;
    if (!verified.ok) {
      // No nack: without a verified manifest there is no version to reject, and the sender is not
      // our server.
      this.#deps.log.error("rejected a manifest that failed verification", {
        reason: verified.error,
      });
      this.#fail(attempt, verified.error);
      return;
    }
    const { manifest, signed, arrived } = verified.value;
    const { epoch, version } = manifest;
    const startMs = this.#deps.clock.nowMs();
    const accepted = await this.#deps.applier.accept(manifest, signed, arrived);
    const ms = Math.round(this.#deps.clock.nowMs() - startMs);
    this.#deps.log.debug("version compiled", {
      version,
      newUnits: arrived.size,
      isAccepted: accepted.ok,
      ms,
    });
    if (!accepted.ok && accepted.error.is === "unit_missing") {
      this.#fail(attempt, `${accepted.error.count} units of version ${version} are missing`);
      return;
    }
    if (accepted.ok) {
      this.#choice.succeeded();
      this.#status = { ...this.#status, lastNack: undefined };
      const storage = this.#takeStorageReport(attempt);
      this.#send(attempt, { type: "ack", epoch, version, storage });
      return;
    }
    if (isAbandoned(accepted.error)) return;
    const reasons = reasonsOf(accepted.error)
      .slice(0, NACK_REASONS_MAX)
      .map((reason) => reason.slice(0, NACK_REASON_CHARS_MAX));
    this.#status = { ...this.#status, lastNack: reasons };
    this.#deps.log.error("rejected a configuration version; keeping the last good one", {
      epoch,
      version,
      reasons,
    });
    this.#send(attempt, { type: "nack", epoch, version, reasons });
  }

  #send(attempt: Attempt, message: AgentMessage): void {
    if (this.#attempt === attempt) attempt.connection?.send(JSON.stringify(message));
  }

  #onRejectedAsClone(attempt: Attempt, reason: string): void {
    if (this.#attempt !== attempt) return;
    const isFirst = this.#status.copyOf === undefined;
    const copyOf = originalInCloneReason(reason) ?? "another address";
    this.#status = { ...this.#status, copyOf };
    const { message, hint } = cloneWarning(this.#config.host, copyOf);
    if (isFirst) this.#deps.log.error(message, { hint: hint });
  }

  #fail(attempt: Attempt, reason: string): void {
    if (this.#attempt !== attempt) return;
    this.#attempt = undefined;
    attempt.connection?.close();
    this.#timer?.cancel();
    const { server, state, copyOf } = this.#status;
    const waitMs = this.#choice.failed(state === "open");
    const afterMs = copyOf === undefined ? waitMs : RECONNECT_MAX_MS;
    // Only the first failure is a warning. Repeats are logged at debug level.
    const level = this.#status.lastError === undefined ? "warn" : "debug";
    const message = "no connection to a config server; serving the last good version";
    this.#deps.log[level](message, { server, reason, afterMs });
    this.#setStatus({ state: "waiting", server: undefined, lastError: reason });
    this.#timer = this.#deps.timers.after(afterMs, () => this.#connect());
  }

  get warning(): AgentWarning | undefined {
    const { copyOf } = this.#status;
    return copyOf === undefined ? undefined : cloneWarning(this.#config.host, copyOf);
  }

  #setStatus(change: Pick<SessionStatus, "state" | "server"> & Partial<SessionStatus>): void {
    const sinceMs = this.#deps.clock.nowMs();
    this.#status = { ...this.#status, ...change, sinceMs, serverVersion: undefined };
  }
}

const cloneWarning = (host: string, first: string): AgentWarning => ({
  code: "host_is_clone",
  message: `another machine is connected as ${host}, from ${first}: this one is treated as its clone, and gets no configuration and no new certificates`,
  hint: "join this machine with its own token: `meshctl host token create --host NAME`, then `meshctl join`",
});
