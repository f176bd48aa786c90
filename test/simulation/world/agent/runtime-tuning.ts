// Replaces the modules of agent/os/ that inspect or tune the real runtime.
import { RUNTIME_EPOLL } from "#test/simulation/world/runtime/libc.ts";

export const findRuntimeEpoll = async (): Promise<number> => RUNTIME_EPOLL;
export const useRuntimeOptions = (): void => {};
export const useServerRuntimeOptions = (): void => {};
export const lockMappedFiles = async (): Promise<number> => 0;
