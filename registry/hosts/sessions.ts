// Accepts agents' WebSocket upgrades on /v1/session and connects them to the hub. Requires a member
// host's own certificate.
import type { IncomingMessage } from "node:http";
import type { TLSSocket } from "node:tls";
import { type WebSocket, WebSocketServer } from "ws";
import { AGENT_MESSAGE_BYTES_MAX } from "#agent/api/messages/agent-messages.ts";
import { RESTORE_PENDING } from "#agent/api/operator/restore.ts";
import { RESTORE_CLOSE_CODE } from "#agent/api/session/restore.ts";
import {
  ADDRESSES_HEADER,
  ADDRESSES_MAX,
  type ApiError,
  PROCESS_HEADER,
  QUOTA_PATH,
} from "#agent/api/session/session.ts";
import type { Clock, Timers } from "#agent/base/clock.ts";
import { ipFamily } from "#agent/base/net/ip-text.ts";
import type { RuntimeDeps } from "#agent/base/runtime-deps.ts";
import { Admission } from "#registry/http/admission.ts";
import { hostOf } from "#registry/http/host-of.ts";
import type { Limits } from "#registry/http/limits.ts";
import type { Bindings } from "#registry/http/peer.ts";
import { textFrame } from "#registry/http/text-frame.ts";
import type { AgentPeer, AgentSession, SessionSocket } from "#registry/push/agent-session.ts";
import type { Hub } from "#registry/push/hub.ts";
import { serveQuota } from "#registry/quota/connection.ts";
import type { Quotas } from "#registry/quota/quotas.ts";
import { type HostRecord, type Store, StoreUnavailable } from "#registry/store/store.ts";

export const SESSION_PATH = "/v1/session";
/** A dead agent is detected after at most twice this interval. */
export const PING_INTERVAL_MS = 10_000;

export interface SessionsDeps extends RuntimeDeps {
  readonly hub: Hub;
  readonly quotas: Quotas;
  readonly store: Store;
  readonly limits: Limits;
}

export class Sessions {
  readonly #trustDomain: string;
  readonly #deps: SessionsDeps;
  readonly #admission: Admission;
  readonly #server = new WebSocketServer({
    noServer: true,
    maxPayload: AGENT_MESSAGE_BYTES_MAX,
    perMessageDeflate: false,
  });

  constructor(config: { readonly trustDomain: string }, deps: SessionsDeps) {
    this.#trustDomain = config.trustDomain;
    this.#deps = deps;
    this.#admission = new Admission(deps.timers);
  }

  upgrade(request: IncomingMessage, socket: TLSSocket, head: Buffer, bindings: Bindings): void {
    const admit = (): void => this.#open(request, socket, head, bindings);
    // A client without a mesh certificate is rejected at once, so it does not occupy the queue.
    if (bindings.peer.is !== "verified") admit();
    else this.#admission.add({ admit, isGone: () => socket.destroyed });
  }

  #open(request: IncomingMessage, socket: TLSSocket, head: Buffer, bindings: Bindings): void {
    this.#admit(request, socket, head, bindings).catch((cause: unknown) => {
      if (cause instanceof StoreUnavailable) {
        this.#deps.log.warn("session rejected: the store is unavailable", { cause: cause.message });
        refuse(socket, 503, "store_unavailable", cause.message);
        return;
      }
      this.#deps.log.error("internal error while starting a session", { cause: String(cause) });
      socket.destroy();
    });
  }

  async #admit(
    request: IncomingMessage,
    socket: TLSSocket,
    head: Buffer,
    bindings: Bindings,
  ): Promise<void> {
    if (request.url !== SESSION_PATH && request.url !== QUOTA_PATH) {
      refuse(socket, 404, "no_such_route", "no session endpoint at this path");
      return;
    }
    const { peer, remoteAddress } = bindings;
    // Tokens change no host's configuration, so they need not wait for the review.
    if (this.#deps.hub.isRestorePending && request.url === SESSION_PATH) {
      // A close code, because Bun's WebSocket client does not report an HTTP status.
      this.#server.handleUpgrade(request, socket, head, (ws) => {
        ws.on("error", () => ws.terminate());
        ws.close(RESTORE_CLOSE_CODE, RESTORE_PENDING);
      });
      return;
    }
    const host = await hostOf(peer, this.#trustDomain, this.#deps.store, this.#deps.hub.refusals);
    if (!host.ok) {
      refuse(socket, 401, "not_a_host", host.error);
      return;
    }
    if (request.url === QUOTA_PATH)
      return this.#admitQuota(request, socket, head, bindings, host.value);
    const { name } = host.value;
    if (this.#deps.hub.isHandedOver(name)) {
      refuse(socket, 503, "store_unavailable", "this server cannot reach Consul: use another one");
      return;
    }
    const waitMs = this.#deps.limits.session(name, remoteAddress);
    if (waitMs > 0) {
      const seconds = Math.ceil(waitMs / 1_000);
      refuse(socket, 429, "too_many_requests", `too many sessions: retry in ${seconds} s`);
      return;
    }
    const validity = peer.is === "verified" ? peer : { notBeforeMs: 0, notAfterMs: 0 };
    this.#deps.hub.noteCertificate(name, validity.notAfterMs);
    if (socket.destroyed) return;
    const localAddress = socket.localAddress?.replace(/^::ffff:/, "");
    const ownAddresses = addressesIn(request.headers[ADDRESSES_HEADER]);
    const processId = request.headers[PROCESS_HEADER]?.toString();
    this.#server.handleUpgrade(request, socket, head, (ws) =>
      this.#serve(
        ws,
        socket,
        { host: name, remoteAddress, localAddress, ownAddresses, processId },
        validity,
      ),
    );
  }

  async #admitQuota(
    request: IncomingMessage,
    socket: TLSSocket,
    head: Buffer,
    bindings: Bindings,
    host: HostRecord,
  ): Promise<void> {
    const { quotas, limits, hub, timers, log } = this.#deps;
    const server = await quotas.server;
    if (limits.request(bindings) > 0)
      return refuse(socket, 429, "too_many_requests", "too many connections");
    if (server === undefined)
      return refuse(socket, 503, "quota_unavailable", "the mesh has no mesh-wide rate limit");
    if (socket.destroyed) return;
    const notAfterMs = bindings.peer.is === "verified" ? bindings.peer.notAfterMs : 0;
    const isAuthorized = (): boolean => {
      const now = hub.recordOf(host.name);
      return (
        Date.now() < notAfterMs &&
        now?.memberSinceMs === host.memberSinceMs &&
        now.minIssuedAtMs === host.minIssuedAtMs
      );
    };
    this.#server.handleUpgrade(request, socket, head, (ws) => {
      ws.on("close", keepAlive(ws, timers));
      serveQuota(ws, host.name, { server, log, isAuthorized });
    });
  }

  #serve(
    ws: WebSocket,
    socket: TLSSocket,
    agent: AgentPeer,
    { notBeforeMs, notAfterMs }: { readonly notBeforeMs: number; readonly notAfterMs: number },
  ): void {
    const { host } = agent;
    const silentMs = silenceOf(ws, this.#deps.clock);
    const session = this.#deps.hub.connect(agent, socketOf(ws, socket, silentMs, this.#deps));
    if (session === undefined) {
      ws.close(1013, "this server has reached its session limit");
      return;
    }
    const stopPinging = keepAlive(ws, this.#deps.timers, silentMs);
    // TLS checks dates by the real clock too. A peer that sends none of these frames is dropped.
    // After a clock was set back, the session would make the renewing host its own clone.
    const closeIfInvalid = (): boolean => {
      const wallMs = Date.now();
      if (notBeforeMs <= wallMs && wallMs < notAfterMs) return false;
      const flaw = wallMs < notBeforeMs ? "is not valid yet" : "has expired";
      session.close(1008, `the certificate of this session ${flaw}`);
      return true;
    };
    const isTooMuch = (bytes: number): boolean => {
      if (this.#deps.limits.sessionMessage(host, agent.remoteAddress, bytes) === 0) return false;
      session.close(1008, "the agent exceeded its message rate limit");
      return true;
    };
    ws.on("ping", () => void (closeIfInvalid() || isTooMuch(0)));
    ws.on("pong", closeIfInvalid);
    ws.on("message", (data: Buffer, isBinary) => {
      if (closeIfInvalid() || isTooMuch(data.length)) return;
      if (isBinary) session.close(1003, "messages are text");
      else this.#receive(session, data);
    });
    ws.on("error", (cause) =>
      this.#deps.log.debug("session error", { host, cause: cause.message }),
    );
    ws.on("close", () => {
      stopPinging();
      session.ended();
    });
  }

  /** Handles a message. An exception ends only this session. */
  #receive(session: AgentSession, data: Buffer): void {
    try {
      const repliesBefore = session.refundedReplies;
      session.receive(String(data));
      if (session.refundedReplies > repliesBefore)
        this.#deps.limits.refundReply(session.host, session.remoteAddress, data.length);
    } catch (cause) {
      const { host } = session;
      this.#deps.log.error("internal error while handling an agent's message", {
        host,
        cause: String(cause),
      });
      session.close(1011, "internal server error while handling a message");
    }
  }
}

const addressesIn = (header: string | string[] | undefined): readonly string[] =>
  String(header ?? "")
    .split(",", ADDRESSES_MAX)
    .filter((text) => ipFamily(text) !== 0);

/** Events that end an agent's silence. Agents ping every second. */
const SIGNS_OF_LIFE = ["ping", "pong", "message"] as const;
/**
 * Minimum wait even after a long silence, so that data that arrived while this process was busy is
 * read first.
 */
const PROBE_WAIT_MIN_MS = 250;

/** Returns a function that gives the time since the last sign of life. */
function silenceOf(ws: WebSocket, clock: Clock): () => number {
  let lastSignAtMs = clock.nowMs();
  const onSign = (): void => {
    lastSignAtMs = clock.nowMs();
  };
  for (const sign of SIGNS_OF_LIFE) ws.on(sign, onSign);
  return () => clock.nowMs() - lastSignAtMs;
}

function socketOf(
  ws: WebSocket,
  socket: TLSSocket,
  silentMs: () => number,
  deps: RuntimeDeps,
): SessionSocket {
  return {
    send: (text) =>
      new Promise((resolve, reject) => {
        if (ws.readyState !== ws.OPEN) return reject(new Error("the connection is closing"));
        // All messages of one event loop iteration share one TLS record and one system call.
        socket.cork();
        process.nextTick(() => socket.uncork());
        // Without compression `ws` writes each of its own frames at once, so frames cannot interleave.
        socket.write(textFrame(text), (cause) => (cause ? reject(cause) : resolve()));
      }),
    close: (code, reason) => ws.close(code, reason),
    silentMs,
    isAlive: (silenceMaxMs) => probe(ws, { silenceMaxMs, silentMs: silentMs() }, deps),
  };
}

/**
 * Implements SessionSocket.isAlive. A single other frame proves nothing, because a kernel delivers
 * the last frames of a killed agent when a partition ends. Frames that continue for `silenceMaxMs`
 * count like the pong, because the ping may wait behind a large version.
 */
export function probe(
  ws: WebSocket,
  { silenceMaxMs, silentMs }: { readonly silenceMaxMs: number; readonly silentMs: number },
  { clock, timers }: Pick<RuntimeDeps, "clock" | "timers">,
): Promise<boolean> {
  if (ws.readyState !== ws.OPEN) return Promise.resolve(false);
  return new Promise((resolve) => {
    const payload = `${clock.nowMs()}`;
    let firstSignAtMs: number | undefined;
    const settle = (isAlive: boolean): void => {
      timer.cancel();
      for (const sign of SIGNS_OF_LIFE) ws.off(sign, onSign);
      ws.off("pong", onPong).off("close", onEnd);
      resolve(isAlive);
    };
    const onEnd = (): void => settle(false);
    const onPong = (data: Buffer): void => {
      if (String(data) === payload) settle(true);
    };
    const onSign = (): void => {
      firstSignAtMs ??= clock.nowMs();
      timer.cancel();
      if (clock.nowMs() - firstSignAtMs >= silenceMaxMs) settle(true);
      else timer = timers.after(silenceMaxMs, onEnd);
    };
    let timer = timers.after(Math.max(PROBE_WAIT_MIN_MS, silenceMaxMs - silentMs), onEnd);
    for (const sign of SIGNS_OF_LIFE) ws.on(sign, onSign);
    ws.on("pong", onPong).on("close", onEnd);
    ws.ping(payload);
  });
}

/**
 * Pings the peer and returns a function that stops it. A missing pong ends the connection without a
 * closing handshake. `silentMs` is the time since the peer's last frame; a peer that keeps sending
 * gets no ping.
 */
export function keepAlive(
  ws: WebSocket,
  timers: Timers,
  silentMs = (): number => PING_INTERVAL_MS,
): () => void {
  let hasPong = true;
  const tick = (): void => {
    if (!hasPong) {
      ws.terminate();
      return;
    }
    const leftMs = PING_INTERVAL_MS - silentMs();
    if (leftMs <= 0) {
      hasPong = false;
      ws.ping();
    }
    timer = timers.after(leftMs > 0 ? leftMs : PING_INTERVAL_MS, tick);
  };
  let timer = timers.after(PING_INTERVAL_MS, tick);
  ws.on("pong", () => {
    hasPong = true;
  });
  return () => timer.cancel();
}

const REASONS = {
  401: "Unauthorized",
  404: "Not Found",
  429: "Too Many Requests",
  503: "Service Unavailable",
} as const;

function refuse(
  socket: TLSSocket,
  status: keyof typeof REASONS,
  code: string,
  message: string,
): void {
  const body = JSON.stringify({ error: { code, message } } satisfies ApiError);
  socket.end(
    `HTTP/1.1 ${status} ${REASONS[status]}\r\ncontent-type: application/json\r\ncontent-length: ${Buffer.byteLength(body)}\r\nconnection: close\r\n\r\n${body}`,
  );
}
