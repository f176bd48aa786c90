// Handles `meshctl explain` for this host's decisions, on the admin socket and for the config
// server. The explaining code is loaded on first use.

import type { DecisionResponse } from "#agent/api/messages/decision.ts";
import { tagOf } from "#agent/api/session/decisions.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { type QueriedThreads, queryThread } from "#agent/control/supervisor/thread-queries.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";

export interface ExplainHandlerDeps {
  readonly threads: QueriedThreads;
  snapshot(): Snapshot | undefined;
}

const UNKNOWN_DECISION =
  "this agent does not know that decision: it keeps only each client's last few distinct denials, and none across a restart; repeat the request and explain the new id";

export class ExplainHandler {
  readonly #deps: ExplainHandlerDeps;

  constructor(deps: ExplainHandlerDeps) {
    this.#deps = deps;
  }

  /** The error is one sentence that includes the remedy. */
  async explain(id: unknown): Promise<Result<DecisionResponse, string>> {
    if (typeof id !== "string" || tagOf(id) === undefined)
      return err(
        "that is not a valid decision id: copy it from the header x-ironmesh-decision, or from the log",
      );
    // The id does not identify the thread, so the first one that has the decision wins.
    const lookups = this.#deps.threads.all.map(
      async (thread) => (await queryThread(thread, "decision", id)) ?? Promise.reject(),
    );
    const recorded = await Promise.any(lookups).catch(() => undefined);
    const snapshot = this.#deps.snapshot();
    if (recorded === undefined || snapshot === undefined) return err(UNKNOWN_DECISION);
    const { explainDecision } = await import("#agent/policy/explain/explain-decision.ts");
    return ok(explainDecision(recorded, snapshot));
  }
}
