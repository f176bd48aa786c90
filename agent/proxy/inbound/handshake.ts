// A client connection during TLS termination. It counts against the connection limit while the
// handshake runs.
import type { Stream } from "#agent/base/net/net.ts";
import type { TlsOffer } from "#agent/base/net/tls-settings.ts";
import { ErrorBoundary } from "#agent/proxy/connection/error-boundary.ts";
import type { OpenConnection } from "#agent/proxy/connection/open-connections.ts";
import type { ProxyContext, TerminateTls, TlsClient } from "#agent/proxy/context/proxy-context.ts";

export class Handshake<Settings> extends ErrorBoundary implements OpenConnection, TlsClient {
  openIndex = -1;
  readonly #settings: Settings;
  readonly #terminateTls: TerminateTls<Settings>;
  readonly offer: TlsOffer;
  /**
   * Notified once, unless the client moves to another thread. It is released on success, because it
   * refers to a snapshot, and the TLS socket may retain this object.
   */
  #client: Omit<TlsClient, "onMoved"> | undefined;
  #isCut = false;

  /** `transport` must deliver the complete, buffered ClientHello as its first event. */
  constructor(
    { context }: ProxyContext,
    transport: Stream,
    settings: Settings,
    terminateTls: TerminateTls<Settings>,
    client: Omit<TlsClient, "onMoved">,
  ) {
    super(context);
    this.#settings = settings;
    this.#terminateTls = terminateTls;
    this.offer = client.offer;
    this.#client = client;
    context.admit(this);
    transport.handler = this;
  }

  /** Called once, with the ClientHello. */
  protected override received(stream: Stream, bytes: Uint8Array, start: number, end: number): void {
    this.#terminateTls(stream, bytes.slice(start, end), this.#settings, this);
  }

  onMoved(): void {
    this.context.unregister(this);
  }

  onEstablished: TlsClient["onEstablished"] = (stream, certificate, isResumed) => {
    if (this.#isCut) {
      stream.reset();
      return;
    }
    this.context.unregister(this, true);
    this.#client?.onEstablished(stream, certificate, isResumed);
    this.#client = undefined;
    this.context.dropClaim();
  };

  refused: TlsClient["refused"] = (reason, claimedIdentity) => {
    this.context.unregister(this);
    this.#client?.refused(reason, claimedIdentity);
  };

  protected override writable(): void {}
  protected override ended(): void {}
  protected override closed(): void {
    this.context.unregister(this);
  }
  protected override abandon(): void {
    this.cut();
  }
  drain(): void {}
  onSnapshotChanged(): void {}
  endIdle(): number {
    return Number.POSITIVE_INFINITY; // the handshake has its own timeout
  }
  cut(): void {
    this.#isCut = true;
    this.context.unregister(this);
  }
}
