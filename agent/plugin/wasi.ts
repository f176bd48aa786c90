// The subset of WASI preview 1 that language runtimes need: clocks, randomness, the configured
// environment, and standard output as log lines. There are no files and no sockets.
import { concat, toByteString } from "#agent/base/bytes.ts";
import type { HostFunctions } from "./sandbox/sandbox.ts";
import { Trap } from "./sandbox/trap.ts";
import { LOG_LEVEL } from "./telemetry.ts";
import type { Vm } from "./vm.ts";

export const ERRNO = { success: 0, badf: 8, inval: 28, nosys: 52, notsup: 58 } as const;
const [STDOUT, STDERR] = [1, 2];
const [REALTIME, MONOTONIC] = [0, 1];
const IOVECS_MAX = 1_024;
const RANDOM_BYTES_MAX = 65_536;
const FDSTAT_BYTES = 24;
const CHARACTER_DEVICE = 2;

export function wasiCalls(vm: Vm, env: Readonly<Record<string, string>>): HostFunctions {
  const { memory } = vm.sandbox;
  const { random } = vm.deps;
  const variables = Object.entries(env).map(([name, value]) => `${name}=${value}`);
  return {
    ...stringListCalls(vm, "environ", variables),
    ...stringListCalls(vm, "args", []),
    ...descriptorCalls(vm),
    clock_time_get(id, _precision, out) {
      if (id !== REALTIME && id !== MONOTONIC) return ERRNO.notsup;
      memory.setU64(out, (id === REALTIME ? vm.wallClock : vm.monotonicClock).nowNs());
      return ERRNO.success;
    },
    random_get(at, length) {
      const bytes = memory.view(at, length);
      if (length > RANDOM_BYTES_MAX) return ERRNO.inval;
      for (let i = 0; i < length; i++) bytes[i] = random.int32();
      return ERRNO.success;
    },
    sched_yield: () => ERRNO.success,
    proc_exit(code) {
      throw new Trap("trap", `the module exited with code ${code}`);
    },
  };
}

function stringListCalls(vm: Vm, name: string, texts: readonly string[]): HostFunctions {
  const { memory } = vm.sandbox;
  const strings = texts.map((text) => `${toByteString(text)}\0`);
  const bytes = strings.join("").length;
  return {
    [`${name}_sizes_get`](countOut: number, bytesOut: number) {
      memory.setU32(countOut, strings.length);
      memory.setU32(bytesOut, bytes);
      return ERRNO.success;
    },
    [`${name}_get`](pointers: number, buffer: number) {
      let at = buffer;
      for (const [index, string] of strings.entries()) {
        memory.setU32(pointers + index * 4, at);
        memory.write(at, string);
        at += string.length;
      }
      return ERRNO.success;
    },
  };
}

function descriptorCalls(vm: Vm): HostFunctions {
  const { memory } = vm.sandbox;
  return {
    fd_write(fd, iovecs, count, writtenOut) {
      if (fd !== STDOUT && fd !== STDERR) return ERRNO.badf;
      if (count > IOVECS_MAX) return ERRNO.inval;
      const parts: Uint8Array[] = [];
      let written = 0;
      for (let i = 0; i < count; i++) {
        const part = memory.view(memory.u32(iovecs + i * 8), memory.u32(iovecs + i * 8 + 4));
        parts.push(part.subarray(0, Math.max(0, vm.deps.limits.logLineBytes - written)));
        written += part.length;
      }
      vm.deps.telemetry.log(fd === STDOUT ? LOG_LEVEL.info : LOG_LEVEL.error, concat(parts));
      memory.setU32(writtenOut, written);
      return ERRNO.success;
    },
    fd_fdstat_get(fd, out) {
      if (fd !== STDOUT && fd !== STDERR) return ERRNO.badf;
      memory.view(out, FDSTAT_BYTES).fill(0)[0] = CHARACTER_DEVICE;
      return ERRNO.success;
    },
    fd_fdstat_set_flags: () => ERRNO.notsup,
    // Runtimes list their preopened directories until this error.
    fd_prestat_get: () => ERRNO.badf,
    fd_prestat_dir_name: () => ERRNO.badf,
    fd_close: () => ERRNO.badf,
    fd_seek: () => ERRNO.badf,
  };
}
