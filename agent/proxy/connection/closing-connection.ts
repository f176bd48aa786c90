// The last state of a downstream connection: it serves no request any more, and only waits for the
// right moment to close (lingering.ts) or to reset (late-reset.ts).
import type { Stream } from "#agent/base/net/net.ts";
import { Deadline, type Due } from "#agent/base/timer-wheel.ts";
import { ErrorBoundary } from "./error-boundary.ts";
import type { OpenConnection } from "./open-connections.ts";
import type { ThreadContext } from "./thread-context.ts";

export abstract class ClosingConnection extends ErrorBoundary implements OpenConnection, Due {
  openIndex = -1;
  protected readonly stream: Stream;
  protected readonly deadline: Deadline;

  /**
   * Takes over the stream of `predecessor` and its entry among the open connections. The stream
   * must not be paused.
   */
  constructor(stream: Stream, predecessor: OpenConnection, context: ThreadContext) {
    super(context);
    this.stream = stream;
    this.deadline = new Deadline(context.deps.wheel, this);
    context.markActive(predecessor);
    context.open.replace(predecessor, this);
    stream.handler = this;
  }

  abstract onDue(): void;

  protected override closed(): void {
    this.deadline.cancel();
    this.context.unregister(this);
  }

  protected override abandon(): void {
    this.cut();
  }

  drain(): void {}
  onSnapshotChanged(): void {}

  endIdle(): number {
    return Number.POSITIVE_INFINITY;
  }

  cut(): void {
    this.stream.reset();
    this.closed();
  }
}
