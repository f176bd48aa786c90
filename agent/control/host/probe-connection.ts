// Opens a probe's connection as clients open theirs: TCP, then the PROXY header, then TLS.

import { once } from "node:events";
import type { Socket } from "node:net";
import type { SecureContext } from "node:tls";
import { ipFamily } from "#agent/base/net/ip-text.ts";
import type { TlsOrigination } from "#agent/base/net/net.ts";
import type { TlsFiles } from "#agent/os/tls/tls-files.ts";
import { writeProxyHeader } from "#agent/protocol/proxy-header.ts";

export interface ProbeDial {
  /** An IP address or a host name. */
  readonly host: string;
  readonly port: number;
  readonly proxyHeader?: 1 | 2 | undefined;
  /** Without `context`, the certificate is not verified. */
  readonly tls?: (TlsOrigination & { readonly context?: unknown }) | undefined;
}

/** Undefined if this host lacks one of the files. The log names it. */
export const tlsContextFor = (files: TlsFiles, tls: TlsOrigination): Promise<unknown> =>
  new Promise((resolve) => {
    if (!files.whenClientReady(tls, () => resolve(files.contextOf(tls)?.secureContext)))
      resolve(undefined);
  });

/** Rejects with the reason. `signal` closes the connection, also after it has opened. */
export async function openProbeConnection(dial: ProbeDial, signal: AbortSignal): Promise<Socket> {
  const { host, port, proxyHeader, tls } = dial;
  const owned = <Own extends Socket>(socket: Own): Own => {
    signal.addEventListener("abort", () => socket.destroy());
    return socket.on("error", () => socket.destroy());
  };
  signal.throwIfAborted();
  const plain = owned(process.getBuiltinModule("node:net").connect({ host, port }));
  await once(plain, "connect", { signal });
  if (proxyHeader !== undefined) {
    const from = { address: plain.localAddress ?? "", port: plain.localPort ?? 0 };
    const header = writeProxyHeader(proxyHeader, from, {
      address: plain.remoteAddress ?? "",
      port,
    });
    await new Promise((resolve) => plain.write(header, resolve));
  }
  if (tls === undefined) return plain;
  const { serverName, context, alpn } = tls;
  const secure = owned(
    process.getBuiltinModule("node:tls").connect({
      socket: plain,
      ...(ipFamily(serverName) === 0 && { servername: serverName }), // RFC 6066 3
      ...(context !== undefined && { secureContext: { context } as SecureContext }),
      ...(alpn !== undefined && { ALPNProtocols: [alpn] }),
      rejectUnauthorized: false,
      checkServerIdentity: () => undefined,
    }),
  );
  await once(secure, "secureConnect", { signal });
  if (context === undefined) return secure;
  const [{ refusalOf }, { certificateOf, verdictOf }] = await Promise.all([
    import("#agent/os/tls/originate.ts"),
    import("#agent/os/tls/tls-verdict.ts"),
  ]);
  const refusal = refusalOf(certificateOf(secure), verdictOf(secure) ?? null, tls);
  if (refusal !== undefined) throw new Error(`certificate rejected: ${refusal}`);
  return secure;
}
