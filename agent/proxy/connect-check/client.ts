// Asks the agents of other hosts whether an app listens: a mesh connection for each endpoint, a byte for a question, a byte for its answer.
// server.ts is the other end.

import type { MeshTarget, Stream } from "../../base/net/net.ts";
import type { ConnectResult, OnConnectResult } from "../../base/net/pending-connect.ts";
import type { Deadline } from "../../base/timer-wheel.ts";
import { ErrorBoundary } from "../connection/error-boundary.ts";
import type { ThreadContext } from "../connection/thread-context.ts";
import { PROBE_TIMEOUT_MS, probe } from "./probe.ts";

/** Each is the byte that says it. */
export const CONNECT_RESULTS: readonly ConnectResult[] = ["up", "refused", "unreachable", "silent"];
const QUERY = Uint8Array.of(63); // ?
/** A connection without questions is kept for so long. */
const IDLE_MS = 10_000;
/** An agent that opens its listener anew, with a new certificate, refuses for a moment. */
const RETRY_DELAY_MS = 50;
/** An agent that knows no such questions is asked again after this. */
const UNSUPPORTED_RETRY_MS = 60_000;
const SILENT_MAX = 4_096;

export class ConnectCheckClient {
  readonly #context: ThreadContext;
  readonly #connections = new Map<string, CheckConnection>();
  /** Whose last connection ended without an answer: its agent knows no such questions, or ended. */
  readonly #silent = new Set<string>();

  constructor(context: ThreadContext) {
    this.#context = context;
  }

  query(target: MeshTarget, report: OnConnectResult): void {
    const key = `${target.as} ${target.address} ${target.port} ${target.serverName} ${target.peers.join(" ")}`;
    const connection = this.#connections.get(key);
    // Its peer may have ended it while it was idle.
    if (connection !== undefined) connection.query(report, () => this.query(target, report));
    else this.#connect(key, target, report);
  }

  /** Why a connection of TLS failed, the runtime does not tell: it says ECONNREFUSED of a host that is away, too. */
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
  /** In the order in which they are answered. */
  readonly #waiting: Query[] = [];
  /** The last ones of these, which the stream has not taken yet. */
  #unsent = 0;
  #isOpen = false;
  #hasReplied = false;
  #isDone = false;
  #isUnsupported = false;

  /** `isSecond`: the one before ended without an answer. */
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
    if (this.#waiting.push({ report, retry }) === 1) this.#setTimeout(PROBE_TIMEOUT_MS);
    this.#unsent++;
    this.#send();
  }

  #send(): void {
    while (this.#isOpen && this.#unsent > 0 && this.#stream.write(QUERY, 0, 1) === 1)
      this.#unsent--;
  }

  #setTimeout(ms: number): void {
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
    this.#setTimeout(this.#waiting.length === 0 ? IDLE_MS : PROBE_TIMEOUT_MS);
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
      this.#setTimeout(UNSUPPORTED_RETRY_MS);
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
