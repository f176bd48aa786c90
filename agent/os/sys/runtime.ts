// Which runtime this is, where that must be known. What differs lies in ffi.ts (libc), memory.ts (the heap), thread.ts (how a thread's
// death is learnt) and agent/os/tls/tls-runtime.ts (TLS); everything else is the same code on Bun and on Deno.

export const isBun = "Bun" in globalThis;

/** Turns of its own loop that the runtime needs once it is ready, before all that became ready has run. Deno hands an event from its
 *  poller to a task and from there to JavaScript; with fewer turns each of its operations waits for our next wake-up. */
export const RUNTIME_ITERATIONS = isBun ? 1 : 3;
/** How long the loop may sleep while it waits for a promise of the runtime. Deno finishes some work, such as import(), by waking the
 *  task that runs JavaScript. That task counts as running while our loop sleeps, so no descriptor becomes ready. */
export const PROMISE_POLL_MS = isBun ? Number.POSITIVE_INFINITY : 1;

/** RFC 8446 7.5, of its TLS sockets: Deno's have none up to 2.9.6. Datagrams between hosts are sealed by such keys. */
export const exportsKeys = (): boolean => isBun;
/** Of handshakes, in a turn of its loop. Bun takes five of them (`MAX_LOW_PRIO_SOCKETS_PER_LOOP_ITERATION` of its sockets); the fifth is
 *  for who comes back out of turn. Under Deno clients take turns once they have said something (agent/os/tls/tls-over-streams.ts). */
export const HANDSHAKE_STEPS = isBun ? 4 : Number.POSITIVE_INFINITY;
