// The single FFI interface to libc, for both Bun and Deno. Memory is mapped below 4 GB, so that an
// address is a u32 (Deno passes a 64-bit "usize" 130 ns slower). A signature is text, with the
// result first and then the arguments: "i32 i32 at i32".

/**
 * `at` is an address in an arena. `word` is 64 bits, which Deno returns as a bigint. `bytes` is a
 * Uint8Array, for calls outside the hot path.
 */
export type Kind = "i32" | "u32" | "at" | "word" | "bytes";
export type Call = (...args: number[]) => number;

interface Native {
  open(library: string, symbols: Record<string, Kind[]>): Record<string, Call>;
  view(address: number, bytes: number): ArrayBuffer;
}

const noExecutableMemory = (): Error =>
  Object.assign(new Error("this host does not let meshctl map executable memory"), {
    hint: "under SELinux, install the .rpm or the .deb, which have the policy module. In a systemd unit, remove MemoryDenyWriteExecute=",
  });

async function bunNative(): Promise<Native> {
  const { dlopen, toArrayBuffer } = await import("bun:ffi");
  const kinds = { i32: "i32", u32: "u32", at: "u32", word: "i64_fast", bytes: "ptr" } as const;
  return {
    open: (library, symbols) => {
      const signatures = Object.entries(symbols).map(([name, [returns = "i32", ...args]]) => [
        name,
        { returns: kinds[returns], args: args.map((kind) => kinds[kind]) },
      ]);
      try {
        const opened = dlopen(library, Object.fromEntries(signatures) as never);
        return opened.symbols as unknown as Record<string, Call>;
      } catch (error) {
        throw String(error).includes("requires the JIT") ? noExecutableMemory() : error;
      }
    },
    view: (address, bytes) => toArrayBuffer(address as never, 0, bytes),
  };
}

interface DenoFfi {
  dlopen(name: string, symbols: object): { symbols: Record<string, Call> };
  readonly UnsafePointer: { create(address: bigint): unknown };
  readonly UnsafePointerView: { getArrayBuffer(pointer: unknown, bytes: number): ArrayBuffer };
}

function denoNative(deno: DenoFfi): Native {
  const kinds = { i32: "i32", u32: "u32", at: "u32", word: "i64", bytes: "buffer" } as const;
  return {
    open: (library, symbols) =>
      deno.dlopen(
        library,
        Object.fromEntries(
          Object.entries(symbols).map(([name, [result = "i32", ...parameters]]) => [
            name,
            { result: kinds[result], parameters: parameters.map((kind) => kinds[kind]) },
          ]),
        ),
      ).symbols,
    view: (address, bytes) =>
      deno.UnsafePointerView.getArrayBuffer(deno.UnsafePointer.create(BigInt(address)), bytes),
  };
}

const native: Native =
  "Bun" in globalThis
    ? await bunNative()
    : denoNative((globalThis as unknown as { Deno: DenoFfi }).Deno);

export function openLibrary<S extends Record<string, string>>(
  library: string,
  signatures: S,
): { readonly [K in keyof S]: Call } {
  const symbols = Object.entries(signatures).map(([name, text]) => [
    name,
    text.split(" ") as Kind[],
  ]);
  return native.open(library, Object.fromEntries(symbols)) as { [K in keyof S]: Call };
}

/**
 * Process resources that a thread acquired, and that are not released automatically when it ends.
 */
export interface ThreadResources {
  readonly mappings: readonly { readonly at: number; readonly bytes: number }[];
  /** Descriptors other than the sockets in the thread's epoll set. */
  readonly descriptors: readonly number[];
}
const mapped: { at: number; bytes: number }[] = [];
const opened = new Set<number>();
/** The resources that this thread has acquired so far. */
export const threadResources = (): ThreadResources => ({
  mappings: mapped,
  descriptors: [...opened],
});
/** Records a descriptor for ThreadResources, and returns it. */
export function ownedByThread(fd: number): number {
  if (fd >= 0) opened.add(fd);
  return fd;
}
/** Forgets a descriptor that its owner is closing. */
export const notOwned = (fd: number): boolean => opened.delete(fd);
/** Releases the resources of another thread, which must have ended. */
export function releaseThreadResources({ mappings, descriptors }: ThreadResources): void {
  const { munmap, close } = openLibrary("libc.so.6", {
    munmap: "i32 word word",
    close: "i32 i32",
  });
  for (const { at, bytes } of mappings) munmap(at, bytes);
  for (const fd of descriptors) close(fd);
}

/**
 * Memory outside the garbage collector, at one of the fixed low addresses. It lives as long as the
 * process, or until releaseThreadResources().
 */
export interface Arena {
  readonly base: number;
  readonly buffer: ArrayBuffer;
  readonly bytes: Uint8Array;
  readonly words: Int32Array;
}

const LOWEST = 0x5000_0000;
const HIGHEST = 0xf000_0000;
const STEP = 0x0100_0000;
const READ_WRITE = 3;
const SHARED_POPULATE = 0x8001;
const PRIVATE_ANONYMOUS_FIXED_NOREPLACE = 0x10_0022;

export function mapArena(bytes: number): Arena {
  const { mmap } = openLibrary("libc.so.6", { mmap: "word word word i32 i32 i32 word" });
  for (let at = LOWEST; at < HIGHEST; at += STEP) {
    const got = Number(mmap(at, bytes, READ_WRITE, PRIVATE_ANONYMOUS_FIXED_NOREPLACE, -1, 0));
    if (got !== at) continue;
    mapped.push({ at, bytes });
    const buffer = native.view(at, bytes);
    return { base: at, buffer, bytes: new Uint8Array(buffer), words: new Int32Array(buffer) };
  }
  throw new Error(
    "no free address below 4 GB for the arena: is vm.overcommit or RLIMIT_AS set very low?",
  );
}

/**
 * Maps a kernel object's memory (an io_uring's rings), with the lifetime of an arena. Returns
 * undefined on failure.
 */
export function mapShared(fd: number, bytes: number, offset: number): Int32Array | undefined {
  const { mmap } = openLibrary("libc.so.6", { mmap: "word word word i32 i32 i32 word" });
  const at = Number(mmap(0, bytes, READ_WRITE, SHARED_POPULATE, fd, offset));
  if (at === -1) return undefined;
  mapped.push({ at, bytes });
  return new Int32Array(native.view(at, bytes));
}

let errnoCell: Int32Array | undefined;
/**
 * Returns a reader for this thread's errno. Call it right after the failed call, before anything
 * else runs.
 */
export function errnoReader(): () => number {
  errnoCell ??= mapErrno();
  const cell = errnoCell;
  return () => cell[0] as number;
}

/** Sets this thread's errno, for a wrapper that fails like the call it wraps. */
export function setErrno(value: number): void {
  errnoCell ??= mapErrno();
  errnoCell[0] = value;
}

function mapErrno(): Int32Array {
  const { __errno_location } = openLibrary("libc.so.6", { __errno_location: "word" });
  return new Int32Array(native.view(Number(__errno_location()), 4));
}
