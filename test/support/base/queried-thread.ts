// A data thread whose replies the test supplies.
import type { Timers } from "#agent/base/clock.ts";
import { PendingQueries } from "#agent/contracts/mesh/pending-queries.ts";
import type { QueriedThread } from "#agent/control/supervisor/thread-queries.ts";

/** Without `handler`, the thread never replies. */
export function queriedThread(timers: Timers, handler?: (body: unknown) => unknown): QueriedThread {
  const queries: QueriedThread["queries"] = new PendingQueries(timers, ({ body, ...query }) => {
    if (handler) queries.onReply({ ...query, type: "reply", result: handler(body) });
  });
  return { queries, isDrained: false };
}
