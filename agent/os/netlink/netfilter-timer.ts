// Resends netfilter messages while the thread that normally sends them is late. A POSIX timer calls
// aio_write(3) on a libc thread. No JavaScript is involved, so a compile or garbage collection
// cannot delay it. The timer ends with the process.
//
// A thread that hangs must not be covered for ever. A second timer therefore sets the length of the
// write to zero. A timer's function gets one argument, and pthread_mutexattr_init(3) is such a
// function that clears a word. If it runs late, the next arm() restores the length.
import { mapArena, openLibrary } from "#agent/os/sys/ffi.ts";
import { openLibc } from "#agent/os/sys/libc.ts";
import { MEMORY_BYTES } from "./netfilter.ts";
import { describeWrite, LENGTH_AT, openRealTime } from "./netfilter-async.ts";
import { NETLINK_NETFILTER, openNetlink } from "./socket.ts";

const CLOCK_MONOTONIC = 1;
const SIGEV_THREAD = 2;
const RTLD_LAZY = 1;

// The arena begins with a struct aiocb.
/** struct sigevent: the argument, the kind at byte 12, and the function at byte 16. */
const EVENT_AT = 192;
const TIMER_AT = 256;
/** struct itimerspec: the interval, then the first expiry. */
const TIMES_AT = 264;
const NAME_AT = 320;
const MESSAGES_AT = 512;

export class NetfilterStandby {
  /** Opened by the first message. */
  #opened: ReturnType<typeof open> | undefined;
  #messages: Uint8Array | undefined;

  /**
   * Sends `messages` after `afterMs`, and then every `everyMs` until the next call, but not beyond
   * `untilMs` from now. The kernel's responses are not read.
   */
  arm(messages: Uint8Array, afterMs: number, everyMs: number, untilMs: number): void {
    this.#opened ??= open();
    if (messages !== this.#messages) {
      this.disarm();
      this.#opened.setMessages(messages);
      this.#messages = messages;
    }
    this.#opened.setLimit(untilMs, messages.length);
    this.#opened.setTimer(afterMs, everyMs);
  }

  /** A write that has already begun can still reach the kernel. */
  disarm(): void {
    this.#opened?.setTimer(0, 0);
  }
}

/** Before glibc 2.34 these were in a library of their own. */
function openLoader() {
  const signatures = { dlopen: "word at i32", dlsym: "word word at" };
  try {
    return openLibrary("libc.so.6", signatures);
  } catch {
    return openLibrary("libdl.so.2", signatures);
  }
}

function open() {
  const { library, calls } = openRealTime({
    timer_create: "i32 i32 at at",
    timer_settime: "i32 word i32 at at",
  });
  const arena = mapArena(MESSAGES_AT + MEMORY_BYTES);
  const { base, bytes, words } = arena;
  const longs = new BigInt64Array(arena.buffer, 0, MESSAGES_AT >> 3);
  const named = (name: string): number => {
    bytes.set(Buffer.from(`${name}\0`), NAME_AT);
    return base + NAME_AT;
  };
  const loader = openLoader();
  const handle = loader.dlopen(named(library), RTLD_LAZY);
  const setMessages = describeWrite(arena, openNetlink(openLibc(), NETLINK_NETFILTER), MESSAGES_AT);
  const setTime = (at: number, ms: number): void => {
    words[at >> 2] = Math.floor(ms / 1_000);
    words[(at + 8) >> 2] = (ms % 1_000) * 1e6;
  };
  /** Returns a function that sets the timer. Undefined at a limit on threads or signals. */
  const timerCalling = (name: string, argument: number) => {
    const address = BigInt(loader.dlsym(handle, named(name)));
    words[EVENT_AT >> 2] = argument;
    words[(EVENT_AT + 12) >> 2] = SIGEV_THREAD;
    longs[(EVENT_AT + 16) >> 3] = address;
    if (
      address === 0n ||
      calls.timer_create(CLOCK_MONOTONIC, base + EVENT_AT, base + TIMER_AT) !== 0
    )
      return undefined;
    // glibc's ID of such a timer is a shifted address with the top bit set, which a number cannot hold.
    const timer = longs[TIMER_AT >> 3] as unknown as number;
    return (afterMs: number, everyMs: number): void => {
      setTime(TIMES_AT, everyMs);
      setTime(TIMES_AT + 16, afterMs);
      calls.timer_settime(timer, 0, base + TIMES_AT, 0);
    };
  };
  const limit = timerCalling("pthread_mutexattr_init", base + LENGTH_AT);
  // Without both timers, only the caller sends the messages.
  const send = limit && timerCalling("aio_write", base);
  return {
    setMessages,
    setTimer: (afterMs: number, everyMs: number): void => send?.(afterMs, everyMs),
    setLimit: (afterMs: number, length: number): void => {
      limit?.(afterMs, 0);
      words[LENGTH_AT >> 2] = length;
    },
  };
}
