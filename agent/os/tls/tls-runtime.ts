// The TLS that mesh-tls.ts is written for, which is Bun's own, and who else can give it.
import type { Loop } from "../loop/loop.ts";
import { isBun } from "../sys/runtime.ts";
import type { AcceptOptions, ContextParts, TlsRuntime } from "./types.ts";

/** Elsewhere the runtime's TLS runs over sockets of ours: its own have no descriptors. */
const tlsOverStreams = isBun ? undefined : await import("./tls-over-streams.ts");

export function tlsRuntime(loop: Loop): TlsRuntime {
  if (tlsOverStreams !== undefined) return new tlsOverStreams.TlsOverStreams(loop);
  return (globalThis as unknown as { Bun: TlsRuntime }).Bun;
}

/** Why the runtime would not hold to what a context is made of. Undefined: it does, or says so itself. */
export const contextFlaw = (parts: ContextParts): string | undefined =>
  tlsOverStreams?.contextFlaw(parts);

interface PlainSocket {
  upgradeTLS(options: object): unknown;
}
const NOTHING = (): void => {};

/** Ends its client's TLS. */
export function acceptTls(loop: Loop, { fd, data, received, tls, socket }: AcceptOptions): void {
  if (tlsOverStreams !== undefined) {
    tlsOverStreams.acceptOver(loop, { fd, data, received, tls, socket });
    return;
  }
  const initialData = Buffer.from(received);
  (globalThis as unknown as { Bun: { connect(options: object): Promise<unknown> } }).Bun.connect({
    fd,
    allowHalfOpen: true,
    socket: {
      // Without a handler for data: each piece of ciphertext would be shown to it, too.
      drain: NOTHING,
      open: (plain: PlainSocket) =>
        plain.upgradeTLS({ isServer: true, initialData, data, tls, socket }),
    },
  }).catch((error: { code?: string }) => data.closed(error));
}
