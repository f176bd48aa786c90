// The dashboard's API client: session, data requests, and the live WebSocket, which reconnects
// automatically.

import type { LiveView } from "#agent/api/session/edges.ts";
import { Backoff } from "#agent/base/backoff.ts";

export interface Session {
  readonly operator: string;
  readonly csrf: string;
  readonly expiresAtMs: number;
}

/** Fetches the current session. Undefined: the user is not logged in. */
export async function session(): Promise<Session | undefined> {
  const response = await fetch("/dashboard/session");
  if (response.status >= 500) throw new Error(`the server answered ${response.status}`);
  return response.ok ? ((await response.json()) as Session) : undefined;
}

/** Resolves with the JSON body, or with an error message. Never rejects. */
export async function get<T extends object>(
  path: string,
  signal?: AbortSignal,
): Promise<T | string> {
  try {
    return await bodyOf<T>(await fetch(path, { signal: signal ?? null }), true);
  } catch {
    return "The server is not responding.";
  }
}

async function bodyOf<T extends object>(response: Response, withNext = false): Promise<T | string> {
  if (response.ok) return (await response.json()) as T;
  // A reverse proxy sends its own errors as HTML.
  const body = (await response.json().catch(() => ({}))) as {
    error?: { message: string; hint?: string };
  };
  const { message = `the server answered ${response.status}`, hint } = body.error ?? {};
  return withNext && hint !== undefined ? `${message}; ${hint}` : message;
}

/** Resolves with the JSON body, or with the server's error message. */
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

/** Resolves with an error message if the session may still be valid. Never rejects. */
export async function logOut(): Promise<string | undefined> {
  try {
    const { csrf } = (await session()) ?? {}; // another tab may have logged in again
    const headers = { "x-ironmesh-csrf": csrf ?? "" };
    const response = await fetch("/dashboard/logout", { method: "POST", headers });
    const result = response.status === 401 ? {} : await bodyOf(response);
    return typeof result === "string" ? result : undefined;
  } catch {
    return "the server is not responding";
  }
}

export interface LiveEvents {
  onView(view: LiveView): void;
  /**
   * The connection is lost and will be retried. `isBlocked`: HTTP requests work, but the WebSocket
   * fails.
   */
  onLost(isBlocked: boolean): void;
  /** The session has ended. */
  onLoggedOut(): void;
}

const RETRY = { baseMs: 500, maxMs: 10_000 };
/** The server pushes at least every ten seconds. A socket that is silent this long is dead, for example after a laptop slept. */
const SILENCE_MAX_MS = 30_000;
const LOGGED_OUT = 4401;

export class LiveConnection {
  #csrf: string;
  readonly #events: LiveEvents;
  #subscription: { readonly window: number; readonly resting: boolean };
  #socket: WebSocket | undefined;
  /** Undefined: the last socket has received a message, or none has failed. */
  #backoff: Backoff | undefined;
  #isClosed = false;

  constructor({ csrf }: Session, windowSeconds: number, events: LiveEvents) {
    this.#csrf = csrf;
    this.#subscription = { window: windowSeconds, resting: false };
    this.#events = events;
    this.#connect();
  }

  /**
   * Sets the subscription. `window` is in seconds. `resting`: no live figures are visible, so the
   * server pushes the graph less often.
   */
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
      else this.#reconnect(this.#backoff !== undefined);
    };
    let silence = setTimeout(end, SILENCE_MAX_MS);
    const onMessage = ({ data }: MessageEvent): void => {
      clearTimeout(silence);
      silence = setTimeout(end, SILENCE_MAX_MS);
      this.#backoff = undefined;
      this.#events.onView(JSON.parse(String(data)) as LiveView);
    };
    socket.addEventListener("message", onMessage, { signal });
    socket.addEventListener("close", ({ code }) => end(code), { signal });
  }

  /**
   * Reconnects with backoff. Scripts cannot see why an upgrade was rejected, so this first checks
   * that the session is still valid.
   */
  #reconnect(isBlocked = false): void {
    this.#events.onLost(isBlocked);
    this.#backoff ??= new Backoff(RETRY);
    setTimeout(() => {
      session().then(
        (found) => {
          if (this.#isClosed) return;
          if (found === undefined) {
            this.#events.onLoggedOut();
            return;
          }
          this.#csrf = found.csrf; // another tab may have logged in again
          this.#connect();
        },
        () => this.#isClosed || this.#reconnect(),
      );
    }, this.#backoff.nextMs());
  }
}
