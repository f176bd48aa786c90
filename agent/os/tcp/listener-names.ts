// The main thread's side of listeners that outlive the process (listener-store.ts has the data threads'): whose each of them is, by its
// name.

import type { NamedDescriptor } from "../process/sd-notify.ts";
import { openLibc } from "../sys/libc.ts";
import { endListener } from "./listening-socket.ts";

/** Stored under a thread's own name: what every thread has. One message to the manager drops them all. */
export const storedName = (thread: number): string => `t${thread}`;
/** The kept descriptors of one thread, by their names. */
export const storedOfThread = (
  thread: number,
  stored: readonly NamedDescriptor[],
): readonly NamedDescriptor[] => stored.filter(({ name }) => threadOf(name) === thread);
/** What that thread takes up, of all that was kept: the first one of several that come and go also reads the others' datagrams. */
export const storedToAdopt = (
  thread: number,
  stored: readonly NamedDescriptor[],
): readonly NamedDescriptor[] =>
  stored.filter(({ name }) => threadOf(name) === thread || isDatagrams(name));
/** Listener sockets of connections of another thread. */
export const storedTcpListeners = (
  thread: number,
  stored: readonly NamedDescriptor[],
): readonly NamedDescriptor[] =>
  storedOfThread(thread, stored).filter(({ name }) => !isDatagrams(name));
export const DATAGRAMS = ".udp";
const isDatagrams = (name: string): boolean => name.endsWith(DATAGRAMS);
export const threadOf = (name: string): number =>
  Number(/^t(\d{1,4})(?:\.|$)/.exec(name)?.[1] ?? -1);

export function endListeners(stored: readonly NamedDescriptor[]): void {
  if (stored.length === 0) return;
  const libc = openLibc();
  for (const { fd } of stored) endListener(libc, fd);
}
