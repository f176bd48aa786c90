// TLS session cache for dialled mesh connections. The next connection to the same target then needs
// no signature or certificate at either end (ADR 28). A server sees the identity that created the
// session. A session is therefore reused only with the same certificate, target and peers. Any
// change of our certificates or trust bundle clears the cache.

/** About 2 KB each. The least recently stored session is evicted first. */
export const SESSIONS_MAX = 256;

export class MeshSessions {
  readonly #sessions = new Map<string, Uint8Array>();
  readonly #capacity: number;

  /** A capacity of 0 disables resumption. */
  constructor(capacity: number) {
    this.#capacity = capacity;
  }

  find(key: string): Uint8Array | undefined {
    return this.#sessions.get(key);
  }

  store(key: string, session: Uint8Array): void {
    this.#sessions.delete(key);
    this.#sessions.set(key, session);
    for (const oldest of this.#sessions.keys()) {
      if (this.#sessions.size <= this.#capacity) return;
      this.#sessions.delete(oldest);
    }
  }

  drop(key: string): void {
    this.#sessions.delete(key);
  }

  clear(): void {
    this.#sessions.clear();
  }
}
