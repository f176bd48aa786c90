// Keeps an agent's threads from waiting for small files that they read again and again, such as
// /etc/passwd. A read returns the last result, and renews it in the runtime's thread pool. Only the
// first read of a key is synchronous, so a key that is first needed while the agent serves must be
// preloaded. Other commands, which may wait, always read directly.
import { readFile } from "node:fs/promises";
import { type Timers, within } from "#agent/base/clock.ts";
import { codeOf } from "#agent/base/errors.ts";
import { Serial } from "#agent/base/serial.ts";
import { readText } from "#agent/io/host-files.ts";

interface Entry {
  value: unknown;
  readonly read: () => Promise<unknown>;
  /** A renewal that has not begun yet. */
  queued?: Promise<void> | undefined;
}

/** A working disk responds sooner. */
const RENEWAL_WAIT_MS = 100;

let entries: Map<string, Entry> | undefined;
/** A paused disk then blocks only one thread of the pool. */
const renewals = new Serial();

/** Turns the cache on for this thread. */
export function useCachedReads(): void {
  entries ??= new Map();
}

/** Keys are never evicted, so they must not come from input. If `read` fails, the last result stays. */
export function cachedRead<T>(key: string, readSync: () => T, read: () => Promise<T>): T {
  const entry = entries?.get(key);
  if (entry !== undefined) {
    void renew(entry);
    return entry.value as T;
  }
  const value = readSync();
  entries?.set(key, { value, read });
  return value;
}

/** Makes the first read of a key in the thread pool. Never rejects. */
export async function preloadRead(key: string, read: () => Promise<unknown>): Promise<void> {
  const value = await read().catch(() => undefined);
  if (entries?.has(key) === false) entries.set(key, { value, read });
}

/** Like readText(). */
export const cachedText = (path: string): string | undefined =>
  cachedRead(path, () => readText(path), textReader(path));

export const preloadText = (path: string): Promise<void> => preloadRead(path, textReader(path));

const textReader = (path: string) => (): Promise<string | undefined> =>
  readFile(path, "utf8").catch((cause) =>
    codeOf(cause) === "ENOENT" ? undefined : Promise.reject(cause),
  );

/** Resolves when every result is newer than this call. Waits for the disk, and never rejects. */
export async function renewCachedReads(): Promise<void> {
  await Promise.all([...(entries?.values() ?? [])].map(renew));
}

/** Like renewCachedReads(), but resolves to false instead of waiting for a slow disk. */
export async function tryRenewCachedReads(timers: Timers): Promise<boolean> {
  const renewed = renewCachedReads().then(() => true);
  return (await within(timers, RENEWAL_WAIT_MS, renewed)) ?? false;
}

function renew(entry: Entry): Promise<void> {
  entry.queued ??= renewals.run(async () => {
    entry.queued = undefined;
    entry.value = await entry.read().catch(() => entry.value);
  });
  return entry.queued;
}
