// Reports to another host's agent whether a local app listens. That agent is authenticated, and
// learns no more than a connect() to the app's port would reveal. Each query is one stream and one
// probe, and counts as a connection of its host. client.ts is the other end.

import type { PlainTarget, Stream } from "#agent/base/net/net.ts";
import type { ConnectResult } from "#agent/contracts/mesh/pending-connect.ts";
import { ErrorBoundary } from "#agent/proxy/connection/error-boundary.ts";
import type { OpenConnection } from "#agent/proxy/connection/open-connections.ts";
import { probe } from "#agent/proxy/connection/probe.ts";
import type { ThreadContext } from "#agent/proxy/connection/thread-context.ts";
import { CONNECT_RESULTS } from "./client.ts";

export class ConnectCheckServer extends ErrorBoundary implements OpenConnection {
  openIndex = -1;
  readonly #stream: Stream;
  readonly #cancelProbe: (() => void) | undefined;
  #reply: Uint8Array | undefined;

  /** `app` is the target to probe, or the result if that is known. */
  constructor(context: ThreadContext, app: PlainTarget | ConnectResult, stream: Stream) {
    super(context);
    this.#stream = stream;
    this.#cancelProbe =
      typeof app === "string" ? undefined : probe(context, app, (result) => this.#send(result));
    context.admit(this);
    stream.handler = this;
    if (typeof app === "string") this.#send(app);
  }

  #send(result: ConnectResult): void {
    this.#reply = Uint8Array.of(CONNECT_RESULTS.indexOf(result));
    this.writable();
  }

  protected override writable(): void {
    if (this.#reply !== undefined && this.#stream.write(this.#reply, 0, 1) === 1) this.cut();
  }
  protected override received(): void {
    this.cut();
  }
  protected override ended(): void {
    this.cut();
  }
  protected override closed(): void {
    this.cut();
  }
  protected override abandon(): void {
    this.cut();
  }

  drain(): void {}
  onSnapshotChanged(): void {}
  endIdle(): number {
    return Number.POSITIVE_INFINITY; // the probe has its own timeout
  }

  /** The reset follows the reply in the same session, so it cannot discard that. */
  cut(): void {
    this.#cancelProbe?.();
    this.#stream.reset();
    this.context.unregister(this);
  }
}
