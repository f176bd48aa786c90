// Detects the runtime and defines the constants that depend on it. The other differences are in
// ffi.ts (libc), memory.ts (the heap), thread.ts (detecting a thread's death) and
// agent/os/tls/tls-runtime.ts (TLS). All other code is the same on Bun and Deno.

export const isBun = "Bun" in globalThis;

/**
 * Iterations of its own loop that the runtime needs to run everything that became ready. Deno
 * passes an event from its poller to a task and then to JavaScript. With fewer iterations, each
 * operation would wait for our next wake-up.
 */
export const RUNTIME_ITERATIONS = isBun ? 1 : 3;
/** How long the loop may sleep while it waits for a promise of the runtime. Deno finishes some work, such as import(), by waking the
 *  task that runs JavaScript. That task counts as running while our loop sleeps, so no descriptor becomes ready. */
export const PROMISE_POLL_MS = isBun ? Number.POSITIVE_INFINITY : 1;

/**
 * Where a data thread checks a token's signature. Deno needs 15 times as long for RSA and
 * ECDSA, so it always uses its thread pool.
 */
export const SIGNATURE_CHECKS: "sync" | "pool" = isBun ? "sync" : "pool";
