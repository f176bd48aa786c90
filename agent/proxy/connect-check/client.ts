// Client of the connect check protocol, which queries another host's agent on whether an app
// listens. It uses one mesh connection per endpoint, and one byte for each query and each reply.
// server.ts is the other end.

import type { MeshTarget, Stream } from "../../base/net/net.ts";
import type { ConnectResult, OnConnectResult } from "../../base/net/pending-connect.ts";
import type { Deadline } from "../../base/timer-wheel.ts";
import { ErrorBoundary } from "../connection/error-boundary.ts";
import type { ThreadContext } from "../connection/thread-context.ts";
import { PROBE_TIMEOUT_MS, probe } from "./probe.ts";

/** The index of a result is its byte on the wire. */
export const CONNECT_RESULTS: readonly ConnectResult[] = ["up", "refused", "unreachable", "silent"];
const QUERY = Uint8Array.of(63); // ASCII "?"
/** Idle timeout of a connection without queries. */
const IDLE_MS = 10_000;
/**
 * Delay before one retry. An agent refuses connections briefly while it reopens its listener with a
 * new certificate.
 */
const RETRY_DELAY_MS = 50;
/** Time before an agent that does not support connect checks is queried again. */
const UNSUPPORTED_RETRY_MS = 60_000;
const SILENT_MAX = 4_096;

export class ConnectCheckClient {
  readonly #context: ThreadContext;
  readonly #connections = new Map<string, CheckConnection>();
  /**
   * Targets whose last connection closed without a reply. Their agent does not support connect
   * checks, or it exited.
   */
  readonly #silent = new Set<string>();

  constructor(context: ThreadContext) {
    this.#context = context;
  }

  query(target: MeshTarget, report: OnConnectResult): void {
    const key = `${target.as} ${target.address} ${target.port} ${target.serverName} ${target.peers.join(" ")}`;
    const connection = this.#connections.get(key);
    // Retry on loss, because the peer may have closed the idle connection.
    if (connection !== undefined) connection.query(report, () => this.query(target, report));
    else this.#connect(key, target, report);
  }

  /**
   * Probes with plain TCP first. The runtime does not report why a TLS connection failed: it gives
   * ECONNREFUSED for an unreachable host too.
   */
  #connect(key: string, target: MeshTarget, report: OnConnectResult, isRetry = false): void {
    probe(this.#context, target, (result) => {
      if (result === "up")
        this.#connectionTo(key, target).query(report, () => this.query(target, report));
      else if (result !== "refused" || isRetry) report(result);
      else {
        const retry = this.#context.deadline(() => this.#connect(key, target, report, true));
        retry.set(this.#context.nowMs() + RETRY_DELAY_MS);
      }
    });
  }

  #connectionTo(key: string, target: MeshTarget): CheckConnection {
    const known = this.#connections.get(key);
    if (known !== undefined) return known;
    const isSecond = this.#silent.delete(key);
    const connection = new CheckConnection(target, this.#context, isSecond, (isSilent) => {
      if (this.#connections.get(key) === connection) this.#connections.delete(key);
      if (isSilent && this.#silent.size < SILENT_MAX) this.#silent.add(key);
    });
    this.#connections.set(key, connection);
    return connection;
  }

  close(): void {
    for (const connection of [...this.#connections.values()]) connection.close();
  }
}

interface Query {
  readonly report: OnConnectResult;
  retry(): void;
}

class CheckConnection extends ErrorBoundary {
  #stream: Stream;
  readonly #isSecond: boolean;
  readonly #onClosed: (isSilent: boolean) => void;
  readonly #deadline: Deadline;
  /** Pending queries, in the order of their replies. */
  readonly #waiting: Query[] = [];
  /** Number of queries at the end of #waiting that are not written yet. */
  #unsent = 0;
  #isOpen = false;
  #hasReplied = false;
  #isDone = false;
  #isUnsupported = false;

  /** `isSecond`: the previous connection closed without a reply. */
  constructor(
    target: MeshTarget,
    context: ThreadContext,
    isSecond: boolean,
    onClosed: (isSilent: boolean) => void,
  ) {
    super(context);
    this.#isSecond = isSecond;
    this.#onClosed = onClosed;
    this.#deadline = context.deadline(() => this.#finish("silent"));
    this.#stream = context.deps.network.dial(target, this);
  }

  query(report: OnConnectResult, retry: () => void): void {
    if (this.#isUnsupported) {
      report("up");
      return;
    }
    if (this.#waiting.push({ report, retry }) === 1) this.#armTimeout(PROBE_TIMEOUT_MS);
    this.#unsent++;
    this.#send();
  }

  #send(): void {
    while (this.#isOpen && this.#unsent > 0 && this.#stream.write(QUERY, 0, 1) === 1)
      this.#unsent--;
  }

  #armTimeout(ms: number): void {
    this.#deadline.set(this.context.nowMs() + ms);
  }

  protected override opened(stream: Stream): void {
    this.#stream = stream;
    this.#isOpen = true;
    this.#send();
  }

  protected override received(_: Stream, bytes: Uint8Array, start: number, end: number): void {
    this.#hasReplied = true;
    for (const reply of bytes.slice(start, end))
      this.#waiting.shift()?.report(CONNECT_RESULTS[reply] ?? "up");
    this.#armTimeout(this.#waiting.length === 0 ? IDLE_MS : PROBE_TIMEOUT_MS);
  }

  protected override writable(): void {
    this.#send();
  }

  protected override ended(): void {
    this.#lost();
  }

  protected override closed(): void {
    this.#lost();
  }

  protected override abandon(): void {
    this.close();
  }

  close(): void {
    this.#finish("up");
  }

  #lost(): void {
    const pending = this.#waiting.splice(0);
    if (this.#hasReplied || !this.#isSecond) {
      this.#finish("up", !this.#hasReplied);
      for (const query of pending) query.retry();
    } else {
      this.#isUnsupported = true;
      this.#armTimeout(UNSUPPORTED_RETRY_MS);
      for (const { report } of pending) report("up");
    }
  }

  #finish(result: ConnectResult, isSilent = false): void {
    if (this.#isDone) return;
    this.#isDone = true;
    this.#deadline.cancel();
    this.#onClosed(isSilent);
    this.#stream.reset();
    for (const { report } of this.#waiting.splice(0)) report(result);
  }
}
