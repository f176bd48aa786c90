// Pushes the traffic graph for the requested time window to the dashboard over a WebSocket. The
// upgrade requires the dashboard's Origin and a session cookie, and the first message that
// session's CSRF token. Another site can send the cookie, but not the other two. The token is never
// in a URL, because proxies log URLs.

import type { IncomingMessage } from "node:http";
import type { TLSSocket } from "node:tls";
import { parse } from "hono/utils/cookie";
import { type WebSocket, WebSocketServer } from "ws";
import type { RolloutView } from "#agent/api/ironmesh/rollout-status.ts";
import type { MeshProblem } from "#agent/api/operator/mesh-problem.ts";
import type { GraphView, LiveView } from "#agent/api/session/edges.ts";
import type { Timers } from "#agent/base/clock.ts";
import { tryParseJson } from "#agent/base/format/json.ts";
import type { Log } from "#agent/base/log.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import { keepAlive } from "#registry/hosts/sessions.ts";
import { EMPTY_MESH_INDEX } from "#registry/model/mesh-index.ts";
import type { Hub } from "#registry/push/hub.ts";
import { windowQuery } from "#registry/traffic/routes.ts";
import { areEqualTexts, COOKIE_NAME, isSameOrigin } from "./csrf.ts";
import type { OperatorSessions } from "./sessions.ts";
import type { ChangeIndex } from "./views/change-index.ts";
import { liveGraph } from "./views/live-graph.ts";
import { liveProblems } from "./views/live-problems.ts";

const LIVE_PATH = "/dashboard/live";
export const LIVE_INTERVAL_MS = 2_000;
/**
 * A dashboard that is hidden, or shows only the bar, skips this many pushes after each one that it
 * gets.
 */
const RESTING_SKIPS = 4;
/** Limit on open dashboards. Further ones get 503. */
export const LIVE_MAX = 64;
/** The dashboard lists only this many. `meshctl rollout status` lists all. */
const ROLLOUTS_LISTED_MAX = 50;
const MESSAGE_BYTES_MAX = 1_024;
/** A client with more unsent data than this misses pushes until it catches up. */
const UNSENT_BYTES_MAX = 1_048_576;

/** Application WebSocket close codes. */
export const LIVE_CLOSE = { badMessage: 4400, loggedOut: 4401, badCsrf: 4403 } as const;
/** Timeout for the first message. */
const OPENING_MS = 10_000;

export const isLive = ({ url }: IncomingMessage): boolean => url === LIVE_PATH;

export interface LiveFeedDeps {
  readonly sessions: OperatorSessions;
  readonly hub: Hub;
  readonly changes: ChangeIndex;
  graph(windowSeconds: number): Promise<{ graph: GraphView; connected: number }>;
  rollouts(): readonly RolloutView[];
  problems(): Promise<readonly MeshProblem[]>;
  readonly timers: Timers;
  readonly log: Log;
}

interface Viewer {
  readonly ws: WebSocket;
  readonly secret: string;
  readonly csrf: string;
  /** Undefined until the client has sent its CSRF token. */
  windowSeconds: number | undefined;
  isResting?: boolean;
  skips: number;
}

export class LiveFeed {
  readonly #deps: LiveFeedDeps;
  readonly #server = new WebSocketServer({ noServer: true, maxPayload: MESSAGE_BYTES_MAX });
  readonly #viewers = new Set<Viewer>();
  readonly #task: PeriodicTask;

  constructor(deps: LiveFeedDeps) {
    this.#deps = deps;
    this.#task = new PeriodicTask(
      {
        everyMs: () => (this.#viewers.size > 0 ? LIVE_INTERVAL_MS : undefined),
        warning: { message: "failed to push to dashboards; will retry" },
      },
      deps,
      () => this.#push(),
    );
  }

  upgrade(request: IncomingMessage, socket: TLSSocket, head: Buffer): void {
    this.#admit(request, socket, head).catch((cause: unknown) => {
      this.#deps.log.error("internal error while accepting a dashboard WebSocket", {
        cause: String(cause),
      });
      socket.destroy();
    });
  }

  /**
   * Rechecks sessions now, so that dashboards with a revoked token are closed before the next push.
   */
  recheckSessions(): void {
    // A running push may have checked them already, and now wait for other servers.
    for (const viewer of this.#viewers) this.#isLoggedIn(viewer).catch(() => viewer.ws.terminate());
    if (this.#viewers.size > 0) this.#task.schedule(0);
  }

  close(): void {
    this.#task.stop();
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
      this.#task.schedule(0);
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

  /**
   * Each client waits only for its own window, so an unresponsive server delays a push only once.
   */
  async #push(): Promise<void> {
    const texts = new Map<number, Promise<string>>();
    const pushed = [...this.#viewers].map(async (viewer) => {
      const { ws, windowSeconds } = viewer;
      if (!(await this.#isLoggedIn(viewer))) return;
      if (windowSeconds === undefined || ws.bufferedAmount > UNSENT_BYTES_MAX) return;
      if (viewer.skips-- > 0) return;
      viewer.skips = viewer.isResting ? RESTING_SKIPS : 0;
      const pending = texts.getOrInsertComputed(windowSeconds, () => this.#textOf(windowSeconds));
      const text = await pending;
      // A client that changed its window meanwhile gets a separate push.
      if (viewer.windowSeconds === windowSeconds) ws.send(text, () => undefined); // a failed connection is handled by its close event
    });
    await Promise.all(pushed);
  }

  /** Checks the session, and closes the WebSocket if it has ended. */
  async #isLoggedIn({ ws, secret }: Viewer): Promise<boolean> {
    if ((await this.#deps.sessions.find(secret)) !== undefined) return true;
    ws.close(LIVE_CLOSE.loggedOut, "log in again");
    return false;
  }

  async #textOf(windowSeconds: number): Promise<string> {
    const [{ graph: whole, connected }, listed] = await Promise.all([
      this.#deps.graph(windowSeconds),
      this.#deps.problems(),
    ]);
    const { hub, changes: index } = this.#deps;
    const changes = listed.some(({ change }) => change) ? (await index.read()).changes : [];
    const problems = liveProblems(listed, changes, (name) => hub.recordOf(name) !== undefined);
    const { latest } = hub;
    const hosts = latest?.facts.hostCount ?? 0;
    const mesh = { version: latest?.position.version ?? 0, hosts, connected };
    const rollouts = this.#deps.rollouts().slice(0, ROLLOUTS_LISTED_MAX);
    const graph = liveGraph(whole, (latest?.facts ?? EMPTY_MESH_INDEX).services);
    return JSON.stringify({ graph, mesh, rollouts, problems } satisfies LiveView);
  }
}

/**
 * Parses `{"window": SECONDS, "resting": BOOLEAN}`. The first message also has `"csrf": TOKEN`.
 * `resting` is optional.
 */
function parseMessage(
  text: string,
): { windowSeconds: number; isResting: boolean; csrf: string | undefined } | undefined {
  const value = tryParseJson(text) as { readonly [name: string]: unknown } | null | undefined;
  if (typeof value?.["window"] !== "number") return undefined;
  const parsed = windowQuery.safeParse(value);
  const csrf = typeof value["csrf"] === "string" ? value["csrf"] : undefined;
  const isResting = value["resting"] === true;
  return parsed.success ? { windowSeconds: parsed.data.window, isResting, csrf } : undefined;
}

function refuse(socket: TLSSocket, status: string): void {
  socket.end(`HTTP/1.1 ${status}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n`);
}
