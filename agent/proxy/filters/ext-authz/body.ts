// The body of a request that an outside authority wants to see. Its client is read on until it is whole, or longer than the authority wants
// it; then the request is decided again, with this at hand.
import type { Authority } from "../../../policy/ext-authz-provider.ts";
import { BodyReader, type Framing } from "../../../protocol/http1/body.ts";
import { NEED_MORE } from "../../../protocol/http1/parse-error.ts";
import { HeldBytes } from "../../buffers/byte-buffer.ts";
import type { Held } from "../../http/paused-request.ts";

/** How long it may take. */
const COMING_MS = 30_000;

export class WantedBody implements Held {
  readonly is = "held";
  readonly withinMs = COMING_MS;
  readonly authority: Pick<Authority, "name" | "body">;
  readonly before: Held | undefined;
  /** `overflow`: there is no room for more of it. */
  state: "coming" | "whole" | "longer" | "overflow" = "coming";
  readonly #bytesMax: number;
  readonly #reader = new BodyReader();
  /** One run, however small the pieces are in which it comes. */
  readonly #content = new HeldBytes();

  constructor(authority: Pick<Authority, "name" | "body">, framing: Framing, before?: Held) {
    this.authority = authority;
    this.before = before;
    this.#bytesMax = authority.body?.bytesMax ?? 0;
    this.#reader.begin(framing);
    this.#reader.watcher = { see: (bytes, start, end) => this.#keep(bytes, start, end) };
  }

  /** As far as it came; at most what is wanted. */
  get content(): Uint8Array {
    return this.#content.shownTo((bytes, start, end) =>
      bytes.subarray(start, Math.min(end, this.#bytesMax)),
    );
  }

  takeBody(bytes: Uint8Array, start: number, end: number, hasRoom: boolean): boolean {
    const scanned = this.#reader.scan(bytes, start, end);
    if (this.state !== "coming") return true;
    // What is no body is refused when the request is read again.
    if (this.#reader.isDone || scanned < NEED_MORE) this.state = "whole";
    else if (!hasRoom) this.state = "overflow";
    return this.state !== "coming";
  }

  #keep(bytes: Uint8Array, start: number, end: number): void {
    if (this.state !== "coming") return;
    this.#content.add(bytes, start, end);
    if (this.#content.length > this.#bytesMax) this.state = "longer";
  }

  ask(goOn: () => void): void {
    if (this.state !== "coming") goOn();
  }

  cancel(): void {}
}

/** If the request has waited for it just now. */
export const bodyFor = ({ name }: Authority, held: Held | undefined): WantedBody | undefined =>
  held instanceof WantedBody && held.authority.name === name ? held : undefined;
