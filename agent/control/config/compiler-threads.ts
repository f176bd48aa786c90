// Runs each large compile in a short-lived worker thread (docs/design/config-push.md). The main
// thread stays responsive, and the compile's garbage does not share pages with long-lived objects.
import type { Log } from "#agent/base/log.ts";
import { err } from "#agent/base/result.ts";
import type { ThreadPort } from "#agent/os/sys/thread.ts";
import {
  ABANDONED,
  type CompileJob,
  type Outcome,
  type ThreadCompiler,
} from "./version-compiler.ts";

type Port = ThreadPort<Outcome, CompileJob>;

export interface CompilerThreadsDeps {
  /** Throws if the system cannot create another thread. */
  start(events: Port["events"]): Port;
  readonly log: Log;
}

/** Supports one compile at a time. */
export class CompilerThreads implements ThreadCompiler {
  readonly #deps: CompilerThreadsDeps;
  #settle: ((outcome: Outcome) => void) | undefined;
  #isAbandoned = false;

  constructor(deps: CompilerThreadsDeps) {
    this.#deps = deps;
  }

  async compile(job: CompileJob): Promise<Outcome | undefined> {
    if (this.#isAbandoned) return err(ABANDONED);
    const { promise, resolve, reject } = Promise.withResolvers<Outcome>();
    let thread: Port | undefined;
    try {
      this.#settle = resolve;
      thread = this.#deps.start({ onMessage: resolve, onExit: reject });
      thread.send(job);
      return await promise;
    } catch (cause) {
      this.#deps.log.warn("compiler thread failed; compiling in the main thread", {
        reason: String(cause),
      });
      return undefined;
    } finally {
      this.#settle = undefined;
      thread?.stop();
    }
  }

  resume(): void {
    this.#isAbandoned = false;
  }

  abandon(): void {
    this.#isAbandoned = true;
    this.#settle?.(err(ABANDONED));
  }
}
