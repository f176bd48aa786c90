// Sends periodic requests from inside a host during a fault, and records each outcome with its
// times.

import { createInterface } from "node:readline";
import { type DemoHost, namespaceOf, type ROUTER } from "#cli/demo/parts/layout.ts";
import { helperCommand } from "#test/demo/helpers.ts";
import type { Attempt, WatchConfig } from "#test/demo/parts/watch.ts";
import { until } from "#test/demo/until.ts";
import { PATIENCE } from "#test/support/base/patience.ts";
import type { CheckContext } from "./step.ts";

const EVERY_MS = 100;
/** Far above any expected duration. A request that reaches it has hung. */
const TIMEOUT_MS = 5_000 * PATIENCE;

export class Watch {
  /** In order of completion. */
  readonly attempts: Attempt[] = [];
  readonly #stop: () => Promise<void>;

  private constructor(stop: () => Promise<void>) {
    this.#stop = stop;
  }

  /** Starts sending GETs as that user. Resolves once the first attempt has ended. */
  static async start(
    { demo: { lab } }: CheckContext,
    where: DemoHost | typeof ROUTER,
    uid: number,
    to: { readonly host: string; readonly port: number; readonly path: string },
  ): Promise<Watch> {
    const authority = `${to.host.includes(":") ? `[${to.host}]` : to.host}:${to.port}`;
    const config: WatchConfig = { ...to, authority, everyMs: EVERY_MS, timeoutMs: TIMEOUT_MS };
    const namespace = typeof where === "string" ? where : namespaceOf(where);
    const child = lab.spawn(namespace, helperCommand("watch", config), { uid, stdio: "pipe" });
    const { stdout } = child;
    if (stdout === null) throw new Error("the watch has no output");
    const lines = createInterface({ input: stdout });
    const ended = new Promise<void>((resolve) => lines.once("close", () => resolve()));
    const watch = new Watch(async () => {
      child.kill("SIGTERM");
      await ended;
    });
    lines.on("line", (line) => watch.attempts.push(JSON.parse(line) as Attempt));
    await until("the first attempt", 5_000, () => Promise.resolve(watch.attempts.length > 0));
    return watch;
  }

  /** Stops new attempts. Resolves when the last one has ended. */
  stop(): Promise<void> {
    return this.#stop();
  }

  /**
   * The earliest end time (wall clock) of an attempt with this outcome that began at or after
   * `sinceMs`.
   */
  firstAt(outcome: string, sinceMs: number): number | undefined {
    const found = this.attempts.filter(([began, , how]) => began >= sinceMs && how === outcome);
    return found.length === 0 ? undefined : Math.min(...found.map(([, ended]) => ended));
  }

  /** Waits until firstAt() has a result. */
  async untilSeen(outcome: string, sinceMs: number, withinMs: number): Promise<number> {
    let at: number | undefined;
    await until(
      `the outcome ${outcome}`,
      withinMs,
      () => {
        at = this.firstAt(outcome, sinceMs);
        return Promise.resolve(at !== undefined);
      },
      () => this.attempts.at(-1)?.[2] ?? "nothing",
    );
    return at ?? 0;
  }

  /** Number of attempts per outcome. */
  get outcomes(): { readonly [outcome: string]: number } {
    const counts: { [outcome: string]: number } = {};
    for (const [, , how] of this.attempts) counts[how] = (counts[how] ?? 0) + 1;
    return counts;
  }
}
