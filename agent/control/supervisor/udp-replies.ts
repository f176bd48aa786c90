// Selects the peer for a UDP reply that names only an address and a port
// (agent/proxy/udp/protocols/addressed-replies.ts). Several identities or hosts can share that address, and
// their sessions can be on any data thread.
import type { CapturedDatagram, ReplyCandidate, ReplyEnds } from "#agent/base/net/datagrams.ts";

interface UdpRepliesDeps {
  /** For each thread, the candidates of each reply. `missing` counts threads that did not respond. */
  query(ends: readonly ReplyEnds[]): Promise<{
    readonly replies: readonly (readonly (readonly ReplyCandidate[])[])[];
    readonly missing: number;
  }>;
  send(reply: CapturedDatagram, peer: string): void;
  drop(reason: "ambiguous_reply" | "no_flow"): void;
}

export class UdpReplies {
  readonly #deps: UdpRepliesDeps;
  /** Bounded by the threads' rate limit and the query's timeout. */
  readonly #queue: CapturedDatagram[] = [];
  #isQuerying = false;

  constructor(deps: UdpRepliesDeps) {
    this.#deps = deps;
  }

  /** Replies keep their order. Those that arrive during a query share the next one. */
  async route(reply: CapturedDatagram): Promise<void> {
    this.#queue.push(reply);
    if (this.#isQuerying) return;
    this.#isQuerying = true;
    while (this.#queue.length > 0) await this.#routeBatch(this.#queue.splice(0));
    this.#isQuerying = false;
  }

  async #routeBatch(batch: readonly CapturedDatagram[]): Promise<void> {
    const { replies, missing } = await this.#deps.query(
      batch.map(({ from, to }) => ({ from, to })),
    );
    for (const [i, reply] of batch.entries()) {
      const all = replies.flatMap((ofThread) => ofThread[i] ?? []);
      const likely = all.filter(({ mayUsePort }) => mayUsePort);
      const [peer, other] = new Set((likely.length > 0 ? likely : all).map((one) => one.peer));
      if (missing > 0 || other !== undefined) this.#deps.drop("ambiguous_reply");
      else if (peer === undefined) this.#deps.drop("no_flow");
      else this.#deps.send(reply, peer);
    }
  }
}
