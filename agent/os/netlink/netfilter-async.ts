// A non-blocking NetfilterSocket for the main thread. The kernel serializes table changes, and a
// program that loads a large set blocks the others for seconds. A libc thread therefore makes the
// write (aio(7)), and the caller waits only briefly.
import { type Arena, mapArena, openLibrary } from "#agent/os/sys/ffi.ts";
import { EAGAIN, EINPROGRESS, MSG_DONTWAIT, openLibc } from "#agent/os/sys/libc.ts";
import { firstError, MEMORY_BYTES } from "./netfilter.ts";
import { NETLINK_NETFILTER, openNetlink } from "./socket.ts";

/** A write usually takes 0.1 ms. */
const WAIT_MS = 10;
/** Otherwise libc would start a new thread for each call. */
const IDLE_SECONDS = 86_400;

// struct aiocb begins with the descriptor.
const BUFFER_AT = 16;
export const LENGTH_AT = 24;
const NOTIFY_AT = 44;
const SIGEV_NONE = 1;
/** struct aioinit. */
const OPTIONS_AT = 192;
const IDLE_AT = OPTIONS_AT + 24;
/** The one-element list for aio_suspend(3). */
const LIST_AT = 256;
const TIMEOUT_AT = 264;
const MESSAGES_AT = 512;
const RESPONSES_AT = MESSAGES_AT + MEMORY_BYTES;

export class AsyncNetfilterSocket {
  /** Opened by the first message. */
  #opened: ReturnType<typeof open> | undefined;
  #isStarted = false;
  readonly #waitMs: number;

  constructor(waitMs = WAIT_MS) {
    this.#waitMs = waitMs;
  }

  /**
   * Returns 0 or the first errno. EAGAIN means that these messages are still pending, or were not
   * sent because earlier ones are.
   */
  send(messages: Uint8Array): number {
    this.#opened ??= open(this.#waitMs);
    const { aio, receive, base, setMessages, responses } = this.#opened;
    const isWaiting = (): boolean => aio.aio_error(base) === EINPROGRESS;
    if (this.#isStarted && isWaiting()) return EAGAIN;
    firstError(receive, responses); // discard late responses to earlier messages
    setMessages(messages);
    this.#isStarted = aio.aio_write(base) === 0;
    if (!this.#isStarted) return EAGAIN;
    aio.aio_suspend(base + LIST_AT, 1, base + TIMEOUT_AT);
    return isWaiting() ? EAGAIN : firstError(receive, responses);
  }
}

/** Opens functions that were in librt before glibc 2.34. `library` names the file that has them. */
export function openRealTime<S extends Record<string, string>>(signatures: S) {
  try {
    return { library: "libc.so.6", calls: openLibrary("libc.so.6", signatures) };
  } catch {
    return { library: "librt.so.1", calls: openLibrary("librt.so.1", signatures) };
  }
}

/**
 * Sets up the arena's first 168 bytes as a struct aiocb that writes to `fd`. The returned function
 * copies the messages to offset `messagesAt`.
 */
export function describeWrite({ base, bytes, words }: Arena, fd: number, messagesAt: number) {
  words[0] = fd;
  words[BUFFER_AT >> 2] = base + messagesAt;
  words[NOTIFY_AT >> 2] = SIGEV_NONE;
  return (messages: Uint8Array): void => {
    bytes.set(messages, messagesAt);
    words[LENGTH_AT >> 2] = messages.length;
  };
}

function open(waitMs: number) {
  const { calls: aio } = openRealTime({
    aio_init: "i32 at",
    aio_write: "i32 at",
    aio_error: "i32 at",
    aio_suspend: "i32 at i32 at",
  });
  const arena = mapArena(RESPONSES_AT + MEMORY_BYTES);
  const { base, words } = arena;
  const libc = openLibc();
  const fd = openNetlink(libc, NETLINK_NETFILTER);
  const setMessages = describeWrite(arena, fd, MESSAGES_AT);
  words[IDLE_AT >> 2] = IDLE_SECONDS;
  words[LIST_AT >> 2] = base;
  words[(TIMEOUT_AT >> 2) + 2] = waitMs * 1e6;
  aio.aio_init(base + OPTIONS_AT);
  const receive = (): number => libc.recv(fd, base + RESPONSES_AT, MEMORY_BYTES, MSG_DONTWAIT);
  return { aio, receive, base, setMessages, responses: words.subarray(RESPONSES_AT >> 2) };
}
