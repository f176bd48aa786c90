// Reads the PROXY protocol header that a load balancer sends ahead of a gateway client's bytes.
import type { Stream } from "#agent/base/net/net.ts";
import { canonicalAddress } from "#agent/policy/match/address-block.ts";
import { type ProxiedAddress, readProxyHeader } from "#agent/protocol/proxy-header.ts";
import { FirstBytes } from "#agent/proxy/connection/first-bytes.ts";
import type { ThreadContext } from "#agent/proxy/connection/thread-context.ts";

/**
 * `done` takes over the stream, whose peer address is then the client's. If its argument is false,
 * there is no valid header and it must reset the stream.
 */
export function acceptProxyHeader(
  stream: Stream,
  context: ThreadContext,
  done: (hasHeader: boolean) => void,
): void {
  new ProxyHeaderReader(stream, context, done);
}

class ProxyHeaderReader extends FirstBytes {
  readonly #done: (hasHeader: boolean) => void;

  constructor(stream: Stream, context: ThreadContext, done: (hasHeader: boolean) => void) {
    super(stream, context, "", context.config.helloTimeoutMs);
    this.#done = done;
  }

  protected override inspect(bytes: Uint8Array, start: number, end: number): void {
    const { buffered, stream } = this;
    buffered.add(bytes, start, end);
    const found = buffered.peek(readProxyHeader);
    if (found.is === "need_more") return;
    if (found.is === "header") {
      const { length } = buffered;
      const all = buffered.take();
      if (found.end < length) buffered.add(all, found.end, length);
      if (found.from !== undefined) Object.assign(stream, peerFieldsOf(found.from));
    }
    this.decide(() => this.#done(found.is === "header"));
  }

  protected override onTimeout(): void {
    this.decide(() => this.#done(false));
  }
  protected override onEarlyEnd(): void {
    this.onTimeout();
  }
}

const peerFieldsOf = ({ address, port }: ProxiedAddress) => ({
  peerAddress: canonicalAddress(address) ?? address,
  peerPort: port,
});
