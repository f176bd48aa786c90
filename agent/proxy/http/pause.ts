// The interface of an asynchronous operation that a request waits for (paused-request.ts).

/**
 * Returned by a handler that cannot decide yet. On the next decision, the handler finds the same
 * object in the request's FilterState.
 */
export interface Pause {
  readonly is: "paused";
  /**
   * The namespace whose rule causes the wait. Absent: that of the handler. One namespace cannot use
   * the whole capacity for paused requests.
   */
  readonly namespace?: string | undefined;
  /** The phase that the wait counts in. Default: `queue`. */
  readonly phase?: "plugins";
  /** Timeout, after which the request resumes without the result. */
  readonly withinMs: number;
  /**
   * Starts the asynchronous operation. `resume` is called once, when the result is available. The
   * request may then still wait for a time slice, until cancel().
   */
  start(resume: () => void): void;
  /** Called once: just before the request is decided again, or when it is dropped. */
  cancel(): void;
  /**
   * Receives body bytes, with the client's framing, if the decision needs the body. `hasRoom`:
   * there is capacity for more. Returns true when it has enough. If absent, reading from the client
   * stops.
   */
  takeBody?(bytes: Uint8Array, start: number, end: number, hasRoom: boolean): boolean;
  /**
   * Called after a snapshot change. True if the result is no longer needed, so the request resumes
   * now.
   */
  isOutdated?(): boolean;
}
