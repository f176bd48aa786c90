// The calls that may wait for the disk, and that the runtime cannot make in its thread pool. Starting
// a program is one: the caller sleeps until the kernel has found and loaded the file (vfork(2)).
// An agent makes them on a thread of their own. Other commands make them directly.
import { runInGroup, runProgram } from "#agent/io/program.ts";
import { lockMappedFiles } from "#agent/os/sys/memory-lock.ts";
import { startBlockingThread, type ThreadPort } from "#agent/os/sys/thread.ts";

const CALLS = { runProgram, runInGroup, lockMappedFiles };
type Calls = typeof CALLS;

export interface BlockingRequest {
  readonly id: number;
  readonly name: keyof Calls;
  readonly args: readonly unknown[];
}
export type BlockingResponse = { readonly id: number } & PromiseSettledResult<unknown>;

let submit: (name: keyof Calls, args: readonly unknown[]) => Promise<unknown> = callHere;

/** Rejects if the call does, or if the thread ends meanwhile. */
export const callBlocking = <Name extends keyof Calls>(
  name: Name,
  ...args: Parameters<Calls[Name]>
) => submit(name, args) as ReturnType<Calls[Name]>;

export async function callHere(name: keyof Calls, args: readonly unknown[]): Promise<unknown> {
  return await Reflect.apply(CALLS[name], undefined, args);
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
