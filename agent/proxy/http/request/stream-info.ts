// The facts about one request that metrics, traces and logs report, like Envoy's StreamInfo.
import type { CallFault } from "#agent/contracts/health/call-fault.ts";
import type { RequestHead } from "#agent/protocol/http1/head.ts";
import { RequestEntry } from "./access-record.ts";
import type { RequestLine } from "./request-line.ts";
import type { RequestTrace } from "./request-trace.ts";
import type { LocalReply } from "./traffic-plan.ts";

export class StreamInfo {
  startMs = 0;
  /** Later than `startMs` after a retry or an injected delay. */
  attemptStartMs = 0;
  requestBytes = 0;
  responseBytes = 0;
  status = 0;
  flags = "-";
  details = "via_upstream";
  /** Of the method and the path's pattern, as the client sent them. */
  pathHash = 0;
  /** The decision id, if the request was denied. */
  decision: string | undefined;
  /** See LocalReply. */
  fault: CallFault | undefined;
  /** Data for the access log, if that is enabled. */
  entry: RequestEntry | undefined;
  /** Set when the request fails, for the flight recorder. */
  line: RequestLine | undefined;
  /** Undefined if the request is not traced, or has ended. */
  trace: RequestTrace | undefined;
  /** The `entry` object, reused for the next request. */
  #spareEntry: RequestEntry | undefined;

  /** Records why the agent responds itself. */
  setReason({ flag, details, decision, fault }: LocalReply): void {
    this.flags = flag;
    this.details = details;
    this.decision = decision;
    this.fault = fault;
  }

  protected resetInfo(nowMs: number): void {
    this.startMs = nowMs;
    this.attemptStartMs = nowMs;
    this.requestBytes = 0;
    this.responseBytes = 0;
    this.status = 0;
    this.pathHash = 0;
    this.flags = "-";
    this.details = "via_upstream";
    this.decision = undefined;
    this.fault = undefined;
    this.entry = undefined;
  }

  protected beginEntry(head: RequestHead): void {
    this.#spareEntry ??= new RequestEntry();
    this.entry = this.#spareEntry;
    this.entry.begin(head);
  }

  protected clearInfo(): void {
    this.entry = undefined;
    this.line = undefined;
    this.trace = undefined;
  }
}
