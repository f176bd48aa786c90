// Clients of a gateway that come by a load balancer: it says first where they came from, and only then follows what they say.
import type { Stream } from "../../base/net/net.ts";
import { canonicalAddress } from "../../policy/match/address-block.ts";
import { type ClientPlace, readProxyHeader } from "../../protocol/proxy-header.ts";
import { FirstBytes } from "../connection/first-bytes.ts";
import type { ThreadContext } from "../connection/thread-context.ts";

/** `hear` takes the stream over, which then has its client's address; false: there is no header, and it resets it. */
export function hearSender(
  stream: Stream,
  context: ThreadContext,
  hear: (isHeard: boolean) => void,
): void {
  new Sender(stream, context, hear);
}

class Sender extends FirstBytes {
  readonly #hear: (isHeard: boolean) => void;

  constructor(stream: Stream, context: ThreadContext, hear: (isHeard: boolean) => void) {
    super(stream, context, "", context.config.helloTimeoutMs);
    this.#hear = hear;
  }

  protected override look(bytes: Uint8Array, start: number, end: number): void {
    const { held, stream } = this;
    held.add(bytes, start, end);
    const found = held.shownTo(readProxyHeader);
    if (found.is === "need_more") return;
    if (found.is === "header") {
      const { length } = held;
      const all = held.take();
      if (found.end < length) held.add(all, found.end, length);
      if (found.from !== undefined) Object.assign(stream, placeOf(found.from));
    }
    this.decide(() => this.#hear(found.is === "header"));
  }

  protected override late(): void {
    this.decide(() => this.#hear(false));
  }
  protected override cutShort(): void {
    this.late();
  }
}

const placeOf = ({ address, port }: ClientPlace) => ({
  peerAddress: canonicalAddress(address) ?? address,
  peerPort: port,
});
