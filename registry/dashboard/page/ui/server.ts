// What the page asks the server: who is logged in, one service, and the live view, which comes again by itself after a break.
import type { EdgeView, LiveView, ServiceView } from "../../../../agent/api/session/edges.ts";
import type { ExplainResponse } from "../../../../agent/api/session/explain.ts";

export interface Session {
  readonly operator: string;
  readonly csrf: string;
  readonly expiresAtMs: number;
}

/** `undefined`: nobody is logged in. */
export async function session(): Promise<Session | undefined> {
  const response = await fetch("/dashboard/session");
  if (response.status >= 500) throw new Error(`the server answered ${response.status}`);
  return response.ok ? ((await response.json()) as Session) : undefined;
}

/** The answer, or the text of the error. Never rejects. */
export async function get<T extends object>(
  path: string,
  signal?: AbortSignal,
): Promise<T | string> {
  try {
    return await bodyOf<T>(await fetch(path, { signal: signal ?? null }), true);
  } catch {
    return "The server does not answer.";
  }
}

async function bodyOf<T extends object>(response: Response, withNext = false): Promise<T | string> {
  if (response.ok) return (await response.json()) as T;
  // A reverse proxy answers its own errors in HTML.
  const body = (await response.json().catch(() => ({}))) as {
    error?: { message: string; next?: string };
  };
  const { message = `the server answered ${response.status}`, next } = body.error ?? {};
  return withNext && next !== undefined ? `${message}; ${next}` : message;
}

/** The answer, or the server's words when it refuses. */
export async function post<T extends object>(path: string, sent: object): Promise<T | string> {
  const response = await fetch(path, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify(sent),
  });
  return bodyOf<T>(response);
}

export const logIn = (token: string): Promise<Session | string> =>
  post<Session>("/dashboard/login", { token });

export async function logOut({ csrf }: Session): Promise<void> {
  await fetch("/dashboard/logout", { method: "POST", headers: { "x-ironmesh-csrf": csrf } });
}

/** Undefined: no such service. Rejects on any other failure. */
export async function service(host: string): Promise<ServiceView | undefined> {
  const response = await fetch(`/dashboard/service?host=${encodeURIComponent(host)}`);
  if (response.status === 404) return undefined;
  if (!response.ok) throw new Error(`the server answered ${response.status}`);
  return (await response.json()) as ServiceView;
}

/** Why calls of an edge are refused; the server's words if it cannot tell. */
export const explain = (
  edge: NonNullable<EdgeView["explain"]>,
): Promise<ExplainResponse | string> =>
  get<ExplainResponse>(`/dashboard/explain?${new URLSearchParams(edge)}`);

export interface LiveEvents {
  onView(view: LiveView): void;
  /** The server does not answer; it is asked again. `isBlocked`: it answers requests, but the WebSocket fails. */
  onLost(isBlocked: boolean): void;
  /** The session is over. */
  onLoggedOut(): void;
}

const RETRY_MIN_MS = 500;
const RETRY_MAX_MS = 10_000;
/** The server pushes at least every ten seconds. A socket that is silent this long is dead, for example after a laptop slept. */
const SILENCE_MAX_MS = 30_000;
const LOGGED_OUT = 4401;

export class LiveConnection {
  #csrf: string;
  readonly #events: LiveEvents;
  #subscription: { readonly window: number; readonly resting: boolean };
  #socket: WebSocket | undefined;
  #retryMs = RETRY_MIN_MS;
  #isClosed = false;

  constructor({ csrf }: Session, windowSeconds: number, events: LiveEvents) {
    this.#csrf = csrf;
    this.#subscription = { window: windowSeconds, resting: false };
    this.#events = events;
    this.#connect();
  }

  /** `window`: in seconds. `resting`: the page shows no live figures, so the server pushes the graph less often. */
  subscribe(window: number, resting: boolean): void {
    if (window === this.#subscription.window && resting === this.#subscription.resting) return;
    this.#subscription = { window, resting };
    if (this.#socket?.readyState === WebSocket.OPEN)
      this.#socket.send(JSON.stringify(this.#subscription));
  }

  close(): void {
    this.#isClosed = true;
    this.#socket?.close();
  }

  #connect(): void {
    const socket = new WebSocket(`wss://${location.host}/dashboard/live`);
    this.#socket = socket;
    socket.addEventListener("open", () =>
      socket.send(JSON.stringify({ csrf: this.#csrf, ...this.#subscription })),
    );
    const ended = new AbortController();
    const { signal } = ended;
    const end = (code?: number): void => {
      ended.abort();
      clearTimeout(silence);
      socket.close();
      if (this.#isClosed) return;
      if (code === LOGGED_OUT) this.#events.onLoggedOut();
      else this.#reconnect(this.#retryMs > RETRY_MIN_MS);
    };
    let silence = setTimeout(end, SILENCE_MAX_MS);
    const onMessage = ({ data }: MessageEvent): void => {
      clearTimeout(silence);
      silence = setTimeout(end, SILENCE_MAX_MS);
      this.#retryMs = RETRY_MIN_MS;
      this.#events.onView(JSON.parse(String(data)) as LiveView);
    };
    socket.addEventListener("message", onMessage, { signal });
    socket.addEventListener("close", ({ code }) => end(code), { signal });
  }

  /** A refused upgrade does not tell its reason to scripts: ask whether the session still stands. */
  #reconnect(isBlocked = false): void {
    this.#events.onLost(isBlocked);
    setTimeout(() => {
      this.#retryMs = Math.min(RETRY_MAX_MS, this.#retryMs * 2);
      session().then(
        (found) => {
          if (this.#isClosed) return;
          if (found === undefined) {
            this.#events.onLoggedOut();
            return;
          }
          this.#csrf = found.csrf; // another tab may have logged in anew
          this.#connect();
        },
        () => this.#isClosed || this.#reconnect(),
      );
    }, this.#retryMs);
  }
}
