// Replaces agent/os/sys/ffi.ts.
import type * as Real from "#agent/os/sys/ffi.ts";
import { current } from "#test/simulation/world/kernel/process.ts";
import { LIBC, MAPPING_BITS } from "#test/simulation/world/runtime/libc.ts";

const callOf =
  (name: string, call = LIBC[name] as Real.Call | undefined): Real.Call =>
  (...args) => {
    if (call === undefined) throw new Error(`the simulated libc lacks ${name}()`);
    const result = call(...args);
    if (result < 0) setErrno(-result);
    return result < 0 ? -1 : result;
  };

export const openLibrary: typeof Real.openLibrary = (_, signatures) =>
  Object.fromEntries(Object.keys(signatures).map((name) => [name, callOf(name)])) as never;

export const mapArena: typeof Real.mapArena = (bytes) => {
  const buffer = new ArrayBuffer(bytes);
  const base = current().process.mappings.push(Buffer.from(buffer)) << MAPPING_BITS;
  return { base, buffer, bytes: new Uint8Array(buffer), words: new Int32Array(buffer) };
};

export const errnoReader: typeof Real.errnoReader = () => () => current().errno;
export const setErrno: typeof Real.setErrno = (errno) => {
  current().errno = errno;
};

// Only netlink, timerfd and io_uring need these.
export const mapShared: typeof Real.mapShared = () => undefined;
export const ownedByThread: typeof Real.ownedByThread = (fd) => fd;
export const notOwned: typeof Real.notOwned = () => false;
export const threadResources: typeof Real.threadResources = () => ({
  mappings: [],
  descriptors: [],
});
export const releaseThreadResources: typeof Real.releaseThreadResources = () => {};
