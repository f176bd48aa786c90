// Assigns stored listener sockets to data threads by their names. This is the main thread's side;
// listener-store.ts has the data threads' side.

import type { NamedDescriptor } from "#agent/os/process/sd-notify.ts";
import { openLibc } from "#agent/os/sys/libc.ts";
import { endListener } from "./listening-socket.ts";

/**
 * The name for the listeners that every thread has. One message to the service manager drops them
 * all.
 */
export const storedName = (thread: number): string => `t${thread}`;
/**
 * The stored descriptors that `thread` inherits. The previous process may have had more threads, and
 * closing their listeners would reset the queued connections.
 */
export const storedOfThread = (
  thread: number,
  threadCount: number,
  stored: readonly NamedDescriptor[],
): readonly NamedDescriptor[] =>
  stored.filter(({ name }) => isOfThread(name) && threadOf(name) % threadCount === thread);
/**
 * The stored descriptors that `thread` adopts. Threads come and go, so the first one also reads the
 * datagram sockets of the others.
 */
export const storedToAdopt = (
  thread: number,
  stored: readonly NamedDescriptor[],
): readonly NamedDescriptor[] =>
  stored.filter(
    ({ name }) => name !== CONNECT_QUEUE && (threadOf(name) === thread || isDatagrams(name)),
  );
/** The stored TCP listeners of a thread, without its datagram sockets. */
export const storedTcpListeners = (
  thread: number,
  stored: readonly NamedDescriptor[],
): readonly NamedDescriptor[] =>
  stored.filter(({ name }) => threadOf(name) === thread && !isDatagrams(name));
/** The listener sets that these descriptors belong to. */
export const setsIn = (stored: readonly NamedDescriptor[]): ReadonlySet<number> =>
  new Set(stored.map(({ name }) => threadOf(name)));
export const isOfThread = (name: string): boolean => threadOf(name) >= 0;
/** The NFQUEUE socket. Only a successor gets it, because connects must not wait for a dead agent. */
export const CONNECT_QUEUE = "t0.nfqueue";
export const DATAGRAMS = ".udp";
const isDatagrams = (name: string): boolean => name.endsWith(DATAGRAMS);
export const threadOf = (name: string): number =>
  Number(/^t(\d{1,4})(?:\.|$)/.exec(name)?.[1] ?? -1);

export function endListeners(stored: readonly NamedDescriptor[]): void {
  if (stored.length === 0) return;
  const libc = openLibc();
  for (const { fd } of stored) endListener(libc, fd);
}
