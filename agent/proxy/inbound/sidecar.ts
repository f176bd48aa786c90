// Accepts the mTLS of Istio's sidecars and gateways on an exported app port
// (docs/design/sources.md). Their ClientHello offers the ALPN protocol `istio`, and the app's bytes
// follow inside. The port selects the certificate. Every other connection continues unchanged,
// including the app's own TLS.
import type { Stream } from "#agent/base/net/net.ts";
import { readServerName } from "#agent/proxy/connection/server-name.ts";
import {
  type Arrival,
  deniedAt,
  type Inbound,
  loggableIdentity,
} from "#agent/proxy/context/arrival.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import { Handshake } from "./handshake.ts";

type Plain = Extract<Arrival, { is: "plain" }>;

/** False for this host's own clients, and for an HTTP connection from another thread. */
export const mayBeSidecar = (
  { context }: ProxyContext,
  { at }: Inbound,
  { caller }: Plain,
  stream: Stream,
): boolean => at.port.isExported === true && caller === undefined && !context.resumed.has(stream);

/** `serve` takes over a sidecar's decrypted stream, or else the original one. */
export function detectSidecar(
  proxy: ProxyContext,
  inbound: Inbound,
  arrival: Plain,
  stream: Stream,
  serve: (stream: Stream, arrival: Arrival) => void,
): void {
  const { context, config, deps } = proxy;
  const { mtls, protocol, appPort } = inbound.at.port;
  const mayServerSpeakFirst = mtls !== "strict" && protocol !== "http";
  const timeoutMs = mayServerSpeakFirst ? config.detectTimeoutMs : config.helloTimeoutMs;
  const destinationKey = `sidecar at ${appPort}`;
  const options = { destinationKey, isNeeded: true, timeoutMs, mayServerSpeakFirst };
  readServerName(stream, context, options, (hello) => {
    if (hello.is !== "hello" || hello.offersIstio !== true) {
      serve(stream, arrival);
      return;
    }
    const as = inbound.workload.identity;
    // Never `istio-peer-exchange`, after which the sidecar would send a metadata preamble.
    new Handshake(proxy, stream, { as, alpn: "istio" }, deps.terminateMeshTls, {
      offer: { destinationKey, serverName: hello.serverName },
      onEstablished: (decrypted, _certificate, isResumed) => {
        deps.metrics.counter("ironmesh_mesh_handshakes_total").add();
        if (isResumed) deps.metrics.counter("ironmesh_mesh_resumed_total").add();
        serve(decrypted, { is: "sidecar", address: arrival.address, port: arrival.port, as });
      },
      refused: (reason, claimed) => {
        deps.metrics.counter("ironmesh_mesh_refused_total", { reason }).add();
        proxy.refuse(stream, reason, { ...deniedAt(inbound), identity: loggableIdentity(claimed) });
      },
    });
  });
}
