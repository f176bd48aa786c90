// The access log of a data thread (`--access-log`): one record per request or connection, written
// when it ends. Logs configured by resources, and operators' taps, are in access-outputs.ts, which
// is loaded on demand.
import { LogLine, renderCall, renderRecord } from "#agent/contracts/logs/log-line.ts";
import type { AccessRecord, LoggedCall } from "#agent/contracts/logs/logged-call.ts";
import type { CallTags } from "#agent/observe/metrics/request-metrics.ts";

export type AccessLogMode = "off" | "on" | "errors";

const AUDIT_BATCH_CHARS = 65_536;

export interface AccessLogSink {
  /** Never blocks. `line` is valid only during the call. */
  write(line: LogLine): void;
  /** Each of `lines` ends in a line feed. See AccessLog.addAudit(). */
  writeAudit(owner: string, lines: string): void;
}

export interface CallListener {
  /** If false, the listener needs only the calls that the current mode logs. */
  readonly isActive: boolean;
  /** `isLogged` is true if the current mode wrote a line for this call. */
  ended(call: LoggedCall, isLogged: boolean): void;
}

export class AccessLog {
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
  readonly #line = new LogLine();
  /** The audit records of this iteration, by owner. */
  readonly #audits = new Map<string, string>();

  constructor(mode: AccessLogMode, sink: AccessLogSink) {
    this.mode = mode;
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
    const isLogged = this.wants(call.isFailed);
    if (isLogged) this.#sink.write(this.#line.render(renderCall, call));
    this.listener?.ended(call, isLogged);
    if (call.isFailed) this.recorder?.record(call);
  }

  /** Writes the record regardless of the mode. */
  add(record: AccessRecord): void {
    this.#sink.write(this.#line.render(renderRecord, record));
  }

  /** Never drops the line. `owner` names the share of the audit buffer that it uses. */
  addAudit(owner: string, line: string): void {
    const lines = `${this.#audits.get(owner) ?? ""}${line}\n`;
    this.#audits.set(owner, lines);
    if (lines.length >= AUDIT_BATCH_CHARS) this.flushAudits();
  }

  /** Called once per iteration of the thread's event loop. */
  flushAudits(): void {
    if (this.#audits.size === 0) return;
    for (const [owner, lines] of this.#audits) this.#sink.writeAudit(owner, lines);
    this.#audits.clear();
  }
}
