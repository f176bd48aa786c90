// Terminates TLS from clients outside the mesh, for apps whose Sidecar configures it
// (`ingress[].tls`).
import type { Stream } from "#agent/base/net/net.ts";
import type { TlsSettings } from "#agent/base/net/tls-settings.ts";
import { readServerName } from "#agent/proxy/connection/server-name.ts";
import { type Arrival, deniedAt, type Inbound } from "#agent/proxy/context/arrival.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import { Handshake } from "./handshake.ts";

type Plain = Extract<Arrival, { is: "plain" }>;

/** `serve` takes over the decrypted stream. */
export function terminateInboundTls(
  proxy: ProxyContext,
  inbound: Inbound,
  arrival: Arrival,
  settings: TlsSettings,
  stream: Stream,
  serve: (arrival: Plain, stream: Stream) => void,
): void {
  const { terminateTls, context } = proxy;
  const about = deniedAt(inbound);
  // Other agents dial such a port without mTLS. A mesh connection comes from this host's own agent,
  // and carries its program's TLS inside.
  if (arrival.is !== "plain" || terminateTls === undefined) {
    proxy.refuse(stream, "tls_by_mesh", about);
    return;
  }
  const { appAddress, appPort } = inbound.at.port;
  const options = { destinationKey: `tls at ${appAddress} ${appPort}`, isNeeded: true };
  readServerName(stream, context, options, (sni) => {
    if (sni.is !== "hello") {
      proxy.refuse(stream, sni.is, about);
      return;
    }
    const { serverName } = sni;
    new Handshake(proxy, stream, settings, terminateTls, {
      offer: { destinationKey: options.destinationKey, serverName },
      onEstablished: (within, certificate) => {
        proxy.clientChanges.continueAs(stream, within);
        serve({ ...arrival, tls: { serverName, certificate } }, within);
      },
      refused: (reason) => proxy.refuse(stream, reason, { ...about, serverName }),
    });
  });
}
