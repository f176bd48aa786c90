// The access log of a data thread: one record a request or connection, written at its end. This file serves `--access-log`.
// The logs that resources ask for, and the watches of operators, are in access-outputs.ts, which is loaded when one is needed.
import {
  type AccessRecord,
  callLine,
  jsonLine,
  type LoggedCall,
} from "../../base/format/logged-call.ts";

export type AccessLogMode = "off" | "on" | "errors";

export interface AccessLogConfig {
  readonly mode: AccessLogMode;
  /** How many characters may wait for the next flush. Default 1 MiB; more are dropped and counted. */
  readonly batchCharsMax: number;
}
export const ACCESS_LOG_DEFAULTS: AccessLogConfig = { mode: "off", batchCharsMax: 1_048_576 };

export interface AccessLogSink {
  /** `lines`: each ends in a line feed. `dropped`: lines that this batch had no room for. */
  write(lines: string, dropped: number): void;
}

/** Gathers lines, so the sink is called once a turn of the loop. A full batch drops lines and never waits. */
export class LineBatch {
  readonly #sink: AccessLogSink;
  readonly #charsMax: number;
  #lines = "";
  #reported = 0;
  dropped = 0;

  constructor(charsMax: number, sink: AccessLogSink) {
    this.#charsMax = charsMax;
    this.#sink = sink;
  }

  /** `line` has no line feed. */
  addLine(line: string): void {
    if (this.#lines.length + line.length >= this.#charsMax) this.dropped++;
    else this.#lines += `${line}\n`;
  }

  flush(): void {
    if (this.#lines === "") return;
    const [lines, dropped] = [this.#lines, this.dropped - this.#reported];
    this.#lines = "";
    this.#reported = this.dropped;
    this.#sink.write(lines, dropped);
  }
}

export interface CallListener {
  /** False: it needs only the calls that the mode logs. */
  readonly isActive: boolean;
  /** `line`: what the mode wrote for this call. */
  ended(call: LoggedCall, line: string | undefined): void;
  flush(): void;
}

export class AccessLog extends LineBatch {
  mode: AccessLogMode;
  listener: CallListener | undefined;
  /** Gets the failed calls, in every mode. */
  recorder: { record(call: LoggedCall): void } | undefined;
  /** Some format or filter reads headers of responses. */
  readsResponses = false;
  /** Some format has the local address of upstream connections. */
  readsLocalAddresses = false;

  constructor(config: AccessLogConfig, sink: AccessLogSink) {
    super(config.batchCharsMax, sink);
    this.mode = config.mode;
  }

  /** False: keep nothing of a call, and report its end only if it failed. */
  get isOn(): boolean {
    return this.mode !== "off" || this.listener?.isActive === true;
  }

  /** False: nothing reads a call that succeeded. */
  get wantsAll(): boolean {
    return this.mode === "on" || this.listener?.isActive === true;
  }

  /** Whether to report the end of a connection or flow. `DC`: its client reset it, which many do when they are done. */
  wantsEnd(flags: string, isRefused = false): boolean {
    return this.isOn || isRefused || (flags !== "-" && flags !== "DC");
  }

  /** Whether the mode logs a call with this outcome. */
  wants(isError: boolean): boolean {
    return this.mode === "on" || (this.mode === "errors" && isError);
  }

  ended(call: LoggedCall): void {
    const line = this.wants(call.isFailed) ? callLine(call) : undefined;
    if (line !== undefined) this.addLine(line);
    this.listener?.ended(call, line);
    if (call.isFailed) this.recorder?.record(call);
  }

  /** Writes it in every mode. */
  add(record: AccessRecord): void {
    this.addLine(jsonLine(record));
  }

  /** Called by the thread's loop between rounds of events. */
  override flush(): void {
    super.flush();
    this.listener?.flush();
  }
}
