// Follows istiod's log, which is the only place where it reports the changes that a push includes.
import { openSync, readSync } from "node:fs";
import { until } from "#test/differential/envoy.ts";

export const LOG_LEVELS = "--log_output_level=default:info,push:debug";

export class PushLog {
  readonly #fd: number;
  readonly #buffer = Buffer.alloc(65_536);
  #text = "";

  constructor(path: string) {
    this.#fd = openSync(path, "r");
  }

  /** Discards the lines so far. */
  clear(): void {
    this.#read();
    this.#text = "";
  }

  /** Waits until istiod has queued a push for the resource. The MeshConfig has no name. */
  untilTriggered(name: string, reason: string): Promise<void> {
    const line = new RegExp(`push triggered .*${name}.* reasons=\\[${reason}\\]`);
    return until(`istiod logs ${line}`, () => line.test(this.#read()));
  }

  /** The number of the push that includes every queued change. Undefined until that push begins. */
  lastPush(): number | undefined {
    const text = this.#read();
    const debounced = text.lastIndexOf("Push debounce stable");
    if (debounced < text.lastIndexOf("push triggered") || !text.includes("forced=true"))
      return undefined;
    const [, number] = /XDS: Pushing .*Version:\S+\/(\d+)\n/.exec(text.slice(debounced)) ?? [];
    return number === undefined ? undefined : Number(number);
  }

  #read(): string {
    for (;;) {
      const length = readSync(this.#fd, this.#buffer);
      if (length === 0) return this.#text;
      this.#text += this.#buffer.toString("latin1", 0, length);
    }
  }
}
