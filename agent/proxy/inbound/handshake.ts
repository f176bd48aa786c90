// A client whose TLS the agent is about to end. It counts as a connection meanwhile.
import type { Stream } from "../../base/net/net.ts";
import type { TlsTerms } from "../../base/net/tls-settings.ts";
import { Guarded } from "../connection/error-boundary.ts";
import type { OpenConnection } from "../connection/open-connections.ts";
import type { EndTls, Plane, TlsClient } from "../context/proxy-context.ts";

export class Handshake extends Guarded implements OpenConnection, TlsClient {
  openAt = -1;
  readonly #terms: TlsTerms;
  readonly #endTls: EndTls;
  /** Told once. */
  readonly #client: TlsClient;
  #isCut = false;

  /** `carrier`: its ClientHello is held, and comes whole as the first event. */
  constructor(
    { context }: Plane,
    carrier: Stream,
    terms: TlsTerms,
    endTls: EndTls,
    client: TlsClient,
  ) {
    super(context);
    this.#terms = terms;
    this.#endTls = endTls;
    this.#client = client;
    context.admit(this);
    carrier.handler = this;
  }

  /** The ClientHello, once. */
  protected override received(stream: Stream, bytes: Uint8Array, start: number, end: number): void {
    this.#endTls(stream, bytes.slice(start, end), this.#terms, this);
  }

  get serverName(): string | undefined {
    return this.#client.serverName;
  }

  proven: TlsClient["proven"] = (stream, certificate) => {
    if (this.#isCut) {
      stream.reset();
      return;
    }
    this.context.dismiss(this, true);
    this.#client.proven(stream, certificate);
    this.context.dropClaim();
  };

  refused: TlsClient["refused"] = (reason) => {
    this.context.dismiss(this);
    this.#client.refused(reason);
  };

  protected override writable(): void {}
  protected override ended(): void {}
  protected override closed(): void {
    this.context.dismiss(this);
  }
  protected override abandon(): void {
    this.cut();
  }
  drain(): void {}
  reconsider(): void {}
  endIdle(): number {
    return Number.POSITIVE_INFINITY; // the handshake has a limit of its own
  }
  cut(): void {
    this.#isCut = true;
    this.context.dismiss(this);
  }
}
