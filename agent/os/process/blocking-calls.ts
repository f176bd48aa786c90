// The calls that may wait for the disk, and that the runtime cannot make in its thread pool. Starting
// a program is one: the caller sleeps until the kernel has found and loaded the file (vfork(2)).
// An agent makes them on a thread of their own. Other commands make them directly.
import { runInGroup, runProgram } from "#agent/io/program.ts";
import { writeToPipe } from "#agent/os/files/named-pipe.ts";
import { lockMappedFiles } from "#agent/os/sys/memory-lock.ts";
import { startBlockingThread, type ThreadPort } from "#agent/os/sys/thread.ts";
import { startProgram, waitForProgram, writeToProgram } from "./long-running.ts";

export const OS_CALLS = {
  runProgram,
  runInGroup,
  startProgram,
  waitForProgram,
  writeToProgram,
  writeToPipe,
  lockMappedFiles,
};

/** Their arguments and results are copied between threads. */
type Calls = Readonly<Record<string, (...args: never[]) => unknown>>;

export interface BlockingRequest {
  readonly id: number;
  readonly name: string;
  readonly args: readonly unknown[];
}
export type BlockingResponse = { readonly id: number } & PromiseSettledResult<unknown>;

let submit: ((name: string, args: readonly unknown[]) => Promise<unknown>) | undefined;

/**
 * agent/thread/blocking.ts must list `calls`. They begin in order. A call rejects if its function
 * does, or if the thread ends meanwhile.
 */
export const blockingCaller =
  <Table extends Calls>(calls: Table) =>
  <Name extends keyof Table & string>(name: Name, ...args: Parameters<Table[Name]>) =>
    (submit?.(name, args) ?? callHere(calls, name, args)) as Promise<
      Awaited<ReturnType<Table[Name]>>
    >;

export const callBlocking = blockingCaller(OS_CALLS);

export async function callHere(
  calls: Calls,
  name: string,
  args: readonly unknown[],
): Promise<unknown> {
  return await Reflect.apply(calls[name] as Calls[string], undefined, args);
}

/** Moves this thread's later calls to another thread, which starts with the first of them. */
export function useBlockingThread(): void {
  const pending = new Map<number, PromiseWithResolvers<unknown>>();
  let thread: ThreadPort<BlockingResponse, BlockingRequest> | undefined;
  let lastId = 0;
  const onMessage = (response: BlockingResponse): void => {
    const call = pending.get(response.id);
    pending.delete(response.id);
    if (response.status === "fulfilled") call?.resolve(response.value);
    else call?.reject(response.reason);
  };
  const onExit = (reason: string): void => {
    thread = undefined;
    for (const call of pending.values())
      call.reject(new Error(`the thread for blocking calls ended: ${reason}`));
    pending.clear();
  };
  submit = (name, args) => {
    const call = Promise.withResolvers<unknown>();
    pending.set(++lastId, call);
    thread ??= startBlockingThread({ onMessage, onExit });
    thread.send({ id: lastId, name, args });
    return call.promise;
  };
}
