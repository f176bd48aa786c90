// The TLS interface that mesh-tls.ts uses, which is Bun's native API. Selects Bun itself or the
// implementation for other runtimes.
import type { Loop } from "#agent/os/loop/loop.ts";
import { isBun } from "#agent/os/sys/runtime.ts";
import type { AcceptOptions, ContextParts, TlsRuntime } from "./types.ts";

/** On other runtimes, TLS runs over our own sockets, because theirs have no descriptors. */
const tlsOverStreams = isBun ? undefined : await import("./tls-over-streams.ts");

export function tlsRuntime(loop: Loop): TlsRuntime {
  if (tlsOverStreams !== undefined) return new tlsOverStreams.TlsOverStreams(loop);
  return (globalThis as unknown as { Bun: TlsRuntime }).Bun;
}

/**
 * Returns the reason why the runtime would not honour these context settings. Undefined if it does,
 * or reports the problem itself.
 */
export const contextFlaw = (parts: ContextParts): string | undefined =>
  tlsOverStreams?.contextFlaw(parts);

/** ECDHE with AEAD (RFC 9325 4.2). Deno has no other suites, and takes no list. */
export const DEFAULT_SERVER_CIPHERS = isBun
  ? ["AES128-GCM-SHA256", "AES256-GCM-SHA384", "CHACHA20-POLY1305"].flatMap((cipher) => [
      `ECDHE-ECDSA-${cipher}`,
      `ECDHE-RSA-${cipher}`,
    ])
  : undefined;

interface PlainSocket {
  upgradeTLS(options: object): unknown;
}
const NOTHING = (): void => {};

/** Terminates TLS on an accepted connection. */
export function acceptTls(loop: Loop, options: AcceptOptions): void {
  if (tlsOverStreams !== undefined) {
    tlsOverStreams.acceptOver(loop, options);
    return;
  }
  const { fd, data, received, tls, socket } = options;
  const initialData = Buffer.from(received);
  (globalThis as unknown as { Bun: { connect(options: object): Promise<unknown> } }).Bun.connect({
    fd,
    allowHalfOpen: true,
    socket: {
      // No data handler, because it would also receive all the ciphertext.
      drain: NOTHING,
      open: (plain: PlainSocket) =>
        plain.upgradeTLS({ isServer: true, initialData, data, tls, socket }),
    },
  }).catch((error: { code?: string }) => data.closed(error));
}

/**
 * Encodes the ALPN wire format (RFC 7301 3.1). A string or an array would silently disable ALPN, or
 * throw.
 */
export const wireAlpn = (protocols: readonly string[]): Buffer =>
  Buffer.concat(protocols.flatMap((one) => [Buffer.from([one.length]), Buffer.from(one)]));
