// Controls and checks a process of test/e2e/programs/held-streams.ts.
import { expect } from "bun:test";
import { writeFileSync } from "node:fs";
import type { HeldStream, StreamsJob } from "#test/e2e/programs/held-streams.ts";
import { eventually } from "#test/support/hosts/hosts.ts";

export const HELD_STREAMS = new URL("../programs/held-streams.ts", import.meta.url).pathname;

export class StreamHolder {
  readonly #job: StreamsJob;
  readonly log: () => string;

  /**
   * `stop` is a path that does not exist yet. `log` returns the output of the process that was
   * started with `job` as its argument.
   */
  constructor(streams: readonly HeldStream[], stop: string, log: () => string) {
    this.#job = { streams, stop };
    this.log = log;
  }

  get job(): string {
    return JSON.stringify(this.#job);
  }

  /** The log lines about broken streams and failed calls. */
  get failures(): readonly string[] {
    return this.log().match(/^.* (cut|call failed): .*$/gm) ?? [];
  }

  /** Resolves when each stream has made two more round trips. */
  async expectAlive(): Promise<void> {
    const echoes = (name: string): number => this.log().split(`${name} echo\n`).length;
    const before = this.#job.streams.map(({ name }) => [name, echoes(name)] as const);
    for (const [name, count] of before)
      await eventually(
        `${name} echoes`,
        () => this.failures.length > 0 || echoes(name) > count + 1,
      );
    expect(this.failures).toEqual([]);
  }

  /** Closes all streams cleanly. */
  async end(): Promise<void> {
    writeFileSync(this.#job.stop, "");
    for (const { name } of this.#job.streams)
      await eventually(
        `${name} ends`,
        () => this.failures.length > 0 || this.log().includes(`${name} ended\n`),
      );
    expect(this.failures).toEqual([]);
  }
}
