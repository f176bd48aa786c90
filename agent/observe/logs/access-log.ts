// The access log of a data thread (`--access-log`): one record per request or connection, written
// when it ends. Logs configured by resources, and operators' taps, are in access-outputs.ts, which
// is loaded on demand.
import {
  type AccessRecord,
  callLine,
  jsonLine,
  type LoggedCall,
} from "#agent/base/format/logged-call.ts";
import type { CallTags } from "#agent/observe/metrics/request-metrics.ts";

export type AccessLogMode = "off" | "on" | "errors";

export interface AccessLogConfig {
  readonly mode: AccessLogMode;
  /**
   * Maximum characters buffered until the next flush. Default 1 MiB. Further lines are dropped and
   * counted.
   */
  readonly batchCharsMax: number;
}
export const ACCESS_LOG_DEFAULTS: AccessLogConfig = { mode: "off", batchCharsMax: 1_048_576 };
const AUDIT_BATCH_CHARS = 65_536;

export interface AccessLogSink {
  /**
   * Each of `lines` ends in a line feed. `dropped` counts the lines that did not fit in this batch.
   * With `auditOwner`, they are audit records: see AccessLog.addAudit().
   */
  write(lines: string, dropped: number, auditOwner?: string): void;
}

/**
 * Batches lines, so that the sink is called once per loop iteration. A full batch drops lines and
 * never blocks.
 */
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
  /** If false, the listener needs only the calls that the current mode logs. */
  readonly isActive: boolean;
  /** `line` is the line that the current mode wrote for this call, if any. */
  ended(call: LoggedCall, line: string | undefined): void;
  flush(): void;
}

export class AccessLog extends LineBatch {
  mode: AccessLogMode;
  listener: CallListener | undefined;
  /** Receives failed calls, in every mode. */
  recorder: { record(call: LoggedCall): void } | undefined;
  /** Set while a metric has expression tags, which read the same details as a log. */
  tags: CallTags | undefined;
  /** True if a format or an expression reads response headers. */
  readsResponses = false;
  /** True if a format includes the local address of upstream connections. */
  readsLocalAddresses = false;
  readonly #sink: AccessLogSink;
  /** The audit records of this iteration, by owner. */
  readonly #audits = new Map<string, string>();

  constructor(config: AccessLogConfig, sink: AccessLogSink) {
    super(config.batchCharsMax, sink);
    this.mode = config.mode;
    this.#sink = sink;
  }

  /** If false, callers need not collect details of a call, and report its end only if it failed. */
  get isOn(): boolean {
    return this.mode !== "off" || this.wantsAll;
  }

  /** If false, successful calls have no consumer. */
  get wantsAll(): boolean {
    return this.mode === "on" || this.listener?.isActive === true || this.tags !== undefined;
  }

  /**
   * Whether to report the end of a connection or flow. `DC` (client reset) is no failure, because
   * many clients close that way.
   */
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

  /** Writes the record regardless of the mode. */
  add(record: AccessRecord): void {
    this.addLine(jsonLine(record));
  }

  /** Never drops the line. `owner` names the share of the audit buffer that it uses. */
  addAudit(owner: string, line: string): void {
    const lines = `${this.#audits.get(owner) ?? ""}${line}\n`;
    this.#audits.set(owner, lines);
    if (lines.length >= AUDIT_BATCH_CHARS) this.#flushAudits();
  }

  #flushAudits(): void {
    for (const [owner, lines] of this.#audits) this.#sink.write(lines, 0, owner);
    this.#audits.clear();
  }

  /** Called once per iteration of the thread's event loop. */
  override flush(): void {
    super.flush();
    if (this.#audits.size > 0) this.#flushAudits();
    this.listener?.flush();
  }
}
