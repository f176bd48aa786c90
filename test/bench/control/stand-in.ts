// A light stand-in for one agent: a real session with the host's own certificate and address. It acknowledges each version, and
// replies to each query, at once.
// After goLive() it also pings, reports traffic, gives up on a silent server and reconnects, all with the agent's own timing.

import { createSecureContext, type SecureContext } from "node:tls";
import type { EdgeReport } from "#agent/api/messages/edge-report.ts";
import { EDGE_REPORT_INTERVAL_MS } from "#agent/api/session/edges.ts";
import type { MemberChange, PoolTags } from "#agent/api/session/gossip.ts";
import { SESSION_PROTOCOL } from "#agent/api/session/session.ts";
import { SeededRandom } from "#agent/base/clock.ts";
import type { Query } from "#agent/contracts/mesh/pending-queries.ts";
import { PING_INTERVAL_MS, SILENCE_MAX_MS } from "#agent/control/session/server-session.ts";
import { ServerChoice } from "#agent/control/state/server-choice.ts";
import { chunksOf } from "#agent/pki/version-digest.ts";
import { ANNOUNCED } from "#agent/policy/fail-closed/enforced-fields.ts";
import type { Credentials } from "#test/support/server/config-server-client.ts";
import { hostName } from "./documents.ts";
import { HeldVersion, parsed } from "./held-version.ts";
import { type Call, edgeReportOf, QUERY_RESULTS } from "./host-reports.ts";
import { LightWebSocket } from "./light-websocket.ts";
import { addressOfHost } from "./network.ts";
import type { Server } from "./server.ts";

const HEAD_BYTES = 160;

/** All times are monotonic. */
export class StandIn {
  readonly index: number;
  readonly held = new HeldVersion();
  readonly choice: ServerChoice;
  ackedAtMs = Number.NEGATIVE_INFINITY;
  messageAtMs = Number.NEGATIVE_INFINITY;
  /** When each session began. */
  readonly openedAtMs: number[] = [];
  /** The server of the open session. */
  url: string | undefined;
  /** Why the session ended before goLive(). */
  failure: string | undefined;
  readonly #context: SecureContext;
  readonly #calls: readonly Call[];
  #socket: LightWebSocket | undefined;
  #pool: PoolTags | undefined;
  #first: PromiseWithResolvers<void> = Promise.withResolvers();
  #report: EdgeReport | undefined;
  #heardAtMs = 0;
  #dialTimer: Timer | undefined;
  #tickTimer: Timer | undefined;

  constructor(index: number, credentials: Credentials, server: Server, calls: readonly Call[]) {
    this.index = index;
    this.#calls = calls;
    this.#context = createSecureContext({ ...credentials, ca: [...server.trustBundle] });
    const config = { host: hostName(index), servers: [server.url] };
    this.choice = new ServerChoice(config, { random: new SeededRandom(index + 1) });
  }

  /** Resolves at the first version. */
  start(): Promise<void> {
    this.#dial();
    return this.#first.promise;
  }

  goLive(): void {
    if (this.#report !== undefined) return;
    this.#report = edgeReportOf(this.#calls);
    this.#heardAtMs = performance.now();
    this.#tick(this.index, Math.random() * PING_INTERVAL_MS);
  }

  /** Sends one traffic report. */
  report(): void {
    this.#socket?.send(edgeReportOf(this.#calls));
  }

  stop(): void {
    this.#socket?.close();
    clearTimeout(this.#dialTimer);
    clearTimeout(this.#tickTimer);
  }

  #dial(): void {
    const [url = ""] = this.choice.servers;
    if (this.#report !== undefined)
      this.#dialTimer = setTimeout(() => this.#fail("no response"), this.choice.connectTimeoutMs);
    this.#socket = new LightWebSocket(url, addressOfHost(this.index), this.#context, {
      onOpen: () => {
        clearTimeout(this.#dialTimer);
        this.url = url;
        this.openedAtMs.push(performance.now());
        this.#socket?.send(this.#hello());
      },
      onHeard: () => {
        this.#heardAtMs = performance.now();
      },
      onMessage: (message) => this.#hear(message),
      onClose: (reason) => this.#fail(reason),
    });
  }

  #fail(reason: string): void {
    this.#socket?.close();
    clearTimeout(this.#dialTimer);
    this.held.interrupt();
    const waitMs = this.choice.failed(this.url !== undefined);
    this.url = undefined;
    if (this.#report !== undefined) this.#dialTimer = setTimeout(() => this.#dial(), waitMs);
    else {
      this.failure = `${hostName(this.index)} lost its session: ${reason}`;
      this.#first.reject(new Error(this.failure));
    }
  }

  #tick(count: number, afterMs: number): void {
    const dueMs = performance.now() + afterMs;
    this.#tickTimer = setTimeout(() => {
      this.#tick(count + 1, PING_INTERVAL_MS);
      if (this.url === undefined) return;
      // As in the agent, time in which this process was stalled does not count as the server's
      // silence.
      this.#heardAtMs += performance.now() - dueMs;
      if (performance.now() - this.#heardAtMs >= SILENCE_MAX_MS) return this.#fail("silent");
      this.#socket?.ping();
      const isDue = count % (EDGE_REPORT_INTERVAL_MS / PING_INTERVAL_MS) === 0;
      if (isDue && this.#report !== undefined) this.#socket?.send(this.#report);
    }, afterMs);
  }

  #hello(): object {
    const { hashes, position } = this.held;
    return {
      type: "hello",
      agentVersion: "0.1.0",
      host: hostName(this.index),
      capabilities: ANNOUNCED,
      features: [SESSION_PROTOCOL, ...Object.keys(QUERY_RESULTS)],
      ...position,
      chunks: chunksOf(hashes),
      members: this.#pool,
    };
  }

  #hear(message: readonly Buffer[]): void {
    this.messageAtMs = performance.now();
    const head = Buffer.concat(message.slice(0, HEAD_BYTES), HEAD_BYTES).toString("latin1");
    const type = /^{"type":"([^"]+)"/.exec(head)?.[1] ?? "";
    if (type === "query") {
      const { name, requestId } = parsed<Query<keyof typeof QUERY_RESULTS>>(message);
      this.#socket?.send({
        type: "reply",
        name,
        requestId,
        result: QUERY_RESULTS[name](this.#calls),
      });
    }
    if (type === "servers") this.choice.update(parsed(message));
    if (type === "members") {
      const { to, access } = parsed<MemberChange>(message);
      this.#pool = { list: to, access: access?.tag ?? this.#pool?.access ?? "" };
    }
    if (!this.held.hear(type, head, message)) return;
    this.#socket?.send({ type: "ack", ...this.held.position });
    this.ackedAtMs = this.messageAtMs;
    this.choice.succeeded();
    this.#first.resolve();
  }
}
