// Remembers undeclared ports with server-first protocols (SMTP, MySQL, SSH), so that protocol
// detection delays only one connection. A port is marked for all threads when a client stays silent
// for detectTimeoutMs and the server then sends. Only a first byte from the server sets the mark,
// so a client cannot make a port opaque for others. A client that sends first clears the mark.
import { SERVER_FIRST_SLOT, SERVER_FIRST_SLOTS, type Slots } from "#agent/base/slots.ts";

/** Receives the side that sent the first byte of an opaque connection. */
export type OnFirstByte = (by: "client" | "server") => void;

export function isServerFirst(slots: Slots, destinationKey: string): boolean {
  const mark = markOf(destinationKey);
  return slots.read(slotOf(mark)) === mark;
}

/**
 * Sets or clears the server-first mark of a destination. Two destinations that share a slot evict
 * each other, which costs each one more detection timeout.
 */
export function noteServerFirst(slots: Slots, destinationKey: string, isFirst: boolean): void {
  const mark = markOf(destinationKey);
  if (isFirst) slots.write(slotOf(mark), mark);
  else slots.exchange(slotOf(mark), mark, 0);
}

/** The callback lasts as long as its connection, so it retains nothing of the detection. */
export const learnServerFirst =
  (slots: Slots, destinationKey: string): OnFirstByte =>
  (by) => {
    if (by === "server") noteServerFirst(slots, destinationKey, true);
  };

const slotOf = (mark: number): number => SERVER_FIRST_SLOT + ((mark >>> 0) % SERVER_FIRST_SLOTS);

/** FNV-1a, 32 bits; never 0. */
function markOf(destinationKey: string): number {
  let hash = 0x811c9dc5;
  for (let i = 0; i < destinationKey.length; i++)
    hash = Math.imul(hash ^ destinationKey.charCodeAt(i), 0x01000193);
  return hash === 0 ? 1 : hash;
}
