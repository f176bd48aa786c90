// The page's live view: one WebSocket, on which the server pushes the graph of the window that the page asked for. The upgrade needs
// the page's origin and a session's cookie, the first message that session's CSRF word: another site can bring the cookie along, but
// neither of the others. The word is in no URL, since proxies log those.
import type { IncomingMessage } from "node:http";
import type { TLSSocket } from "node:tls";
import { parse } from "hono/utils/cookie";
import { type WebSocket, WebSocketServer } from "ws";
import type { RolloutView } from "../../agent/api/ironmesh/rollout-status.ts";
import type { GraphView, LiveView } from "../../agent/api/session/edges.ts";
import type { Timer, Timers } from "../../agent/base/clock.ts";
import type { Log } from "../../agent/base/log.ts";
import { parseWindow } from "../http/routes/graph.ts";
import { keepAlive } from "../http/sessions.ts";
import type { Hub } from "../push/hub.ts";
import { areEqualTexts, COOKIE_NAME, isSameOrigin } from "./csrf.ts";
import type { OperatorSessions } from "./sessions.ts";

const LIVE_PATH = "/dashboard/live";
export const LIVE_INTERVAL_MS = 2_000;
/** A page that shows only the bar, or is hidden, skips this many pushes after each one that it gets. */
const RESTING_SKIPS = 4;
/** Open pages; one more is told to try later. */
export const LIVE_MAX = 64;
/** The page is no list of all: `meshctl rollout status` is. */
const ROLLOUTS_LISTED_MAX = 50;
const MESSAGE_BYTES_MAX = 1_024;
/** A page that takes no more than this misses pushes until it does. */
const UNSENT_BYTES_MAX = 1_048_576;

/** WebSocket close codes of ours. */
export const LIVE_CLOSE = { badMessage: 4400, loggedOut: 4401, badCsrf: 4403 } as const;
/** For the first message. */
const OPENING_MS = 10_000;

export const isLive = ({ url }: IncomingMessage): boolean => url === LIVE_PATH;

export interface LiveFeedDeps {
  readonly sessions: OperatorSessions;
  readonly hub: Hub;
  graph(windowSeconds: number): Promise<{ graph: GraphView; connected: number }>;
  rollouts(): readonly RolloutView[];
  readonly timers: Timers;
  readonly log: Log;
}

interface Viewer {
  readonly ws: WebSocket;
  readonly secret: string;
  readonly csrf: string;
  /** Undefined until the page has shown its CSRF word. */
  windowSeconds: number | undefined;
  isResting?: boolean;
  skips: number;
}

export class LiveFeed {
  readonly #deps: LiveFeedDeps;
  readonly #server = new WebSocketServer({ noServer: true, maxPayload: MESSAGE_BYTES_MAX });
  readonly #viewers = new Set<Viewer>();
  #timer: Timer | undefined;

  constructor(deps: LiveFeedDeps) {
    this.#deps = deps;
  }

  upgrade(request: IncomingMessage, socket: TLSSocket, head: Buffer): void {
    this.#admit(request, socket, head).catch((cause: unknown) => {
      this.#deps.log.error("a page could not be served: this is a bug", { cause: String(cause) });
      socket.destroy();
    });
  }

  /** Pages whose operator's token has ended are closed now, not at the next push. */
  recheckSessions(): void {
    if (this.#viewers.size > 0) this.#pushSoon(0);
  }

  close(): void {
    this.#timer?.cancel();
    for (const { ws } of this.#viewers) ws.close(1001, "server is stopping");
  }

  async #admit(request: IncomingMessage, socket: TLSSocket, head: Buffer): Promise<void> {
    const { headers } = request;
    const fetchSite = headers["sec-fetch-site"];
    const isOurs = isSameOrigin({
      origin: headers.origin,
      host: headers.host,
      fetchSite: typeof fetchSite === "string" ? fetchSite : undefined,
    });
    if (!isOurs) return refuse(socket, "403 Forbidden");
    const secret = parse(headers.cookie ?? "", COOKIE_NAME)[COOKIE_NAME];
    const session = await this.#deps.sessions.find(secret);
    if (session === undefined || secret === undefined) return refuse(socket, "401 Unauthorized");
    if (this.#viewers.size >= LIVE_MAX) return refuse(socket, "503 Service Unavailable");
    if (socket.destroyed) return;
    this.#server.handleUpgrade(request, socket, head, (ws) =>
      this.#serve({ ws, secret, csrf: session.csrf, windowSeconds: undefined, skips: 0 }),
    );
  }

  #serve(viewer: Viewer): void {
    const { ws } = viewer;
    this.#viewers.add(viewer);
    ws.on("message", (data, isBinary) => {
      const message = isBinary ? undefined : parseMessage(String(data));
      if (message === undefined) return ws.close(LIVE_CLOSE.badMessage, "not a window");
      if (viewer.windowSeconds === undefined && !areEqualTexts(viewer.csrf, message.csrf))
        return ws.close(LIVE_CLOSE.badCsrf, "not this server's page");
      viewer.windowSeconds = message.windowSeconds;
      viewer.isResting = message.isResting;
      viewer.skips = 0;
      this.#pushSoon(0);
    });
    const opening = this.#deps.timers.after(OPENING_MS, () => {
      if (viewer.windowSeconds === undefined) ws.close(LIVE_CLOSE.badMessage, "silent");
    });
    ws.on("error", () => ws.terminate());
    const stopPinging = keepAlive(ws, this.#deps.timers);
    ws.on("close", () => {
      stopPinging();
      opening.cancel();
      this.#viewers.delete(viewer);
    });
  }

  #pushSoon(afterMs: number): void {
    this.#timer?.cancel();
    this.#timer = this.#deps.timers.after(afterMs, () => {
      this.#push()
        .catch((cause: unknown) =>
          this.#deps.log.warn("open pages were not told; tried again", { cause: String(cause) }),
        )
        .finally(() => {
          if (this.#viewers.size > 0) this.#pushSoon(LIVE_INTERVAL_MS);
        });
    });
  }

  /** Each page waits for its own window only, so a silent server delays a push once. */
  async #push(): Promise<void> {
    const texts = new Map<number, Promise<string>>();
    const pushed = [...this.#viewers].map(async (viewer) => {
      const { ws, windowSeconds } = viewer;
      if (!(await this.#isLoggedIn(viewer))) return;
      if (windowSeconds === undefined || ws.bufferedAmount > UNSENT_BYTES_MAX) return;
      if (viewer.skips-- > 0) return;
      viewer.skips = viewer.isResting ? RESTING_SKIPS : 0;
      const pending = texts.get(windowSeconds) ?? this.#textOf(windowSeconds);
      texts.set(windowSeconds, pending);
      const text = await pending;
      // A page that has changed its window meanwhile has a push of its own.
      if (viewer.windowSeconds === windowSeconds) ws.send(text, () => undefined); // a connection that is gone tells by its close
    });
    await Promise.all(pushed);
  }

  /** Closes the page of an operator who was logged out. */
  async #isLoggedIn({ ws, secret }: Viewer): Promise<boolean> {
    if ((await this.#deps.sessions.find(secret)) !== undefined) return true;
    ws.close(LIVE_CLOSE.loggedOut, "log in again");
    return false;
  }

  async #textOf(windowSeconds: number): Promise<string> {
    const { graph, connected } = await this.#deps.graph(windowSeconds);
    const { latest } = this.#deps.hub;
    const hosts = latest?.facts.hostCount ?? 0;
    const mesh = { version: latest?.position.version ?? 0, hosts, connected };
    const rollouts = this.#deps.rollouts().slice(0, ROLLOUTS_LISTED_MAX);
    return JSON.stringify({ graph, mesh, rollouts } satisfies LiveView);
  }
}

/** `{"window": SECONDS, "resting": BOOLEAN}`, the first one with `"csrf": WORD`. `resting` is optional. */
function parseMessage(
  text: string,
): { windowSeconds: number; isResting: boolean; csrf: string | undefined } | undefined {
  try {
    const value = JSON.parse(text) as { readonly [name: string]: unknown } | null;
    if (typeof value?.["window"] !== "number") return undefined;
    const parsed = parseWindow(String(value["window"]));
    const csrf = typeof value["csrf"] === "string" ? value["csrf"] : undefined;
    const isResting = value["resting"] === true;
    return parsed.ok ? { windowSeconds: parsed.value, isResting, csrf } : undefined;
  } catch {
    return undefined; // not JSON
  }
}

function refuse(socket: TLSSocket, status: string): void {
  socket.end(`HTTP/1.1 ${status}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n`);
}
