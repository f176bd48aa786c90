// Accepts the mTLS of Istio's sidecars and gateways on an exported app port
// (docs/design/sources.md). Their ClientHello offers the ALPN protocol `istio`, and the app's bytes
// follow inside. The port selects the certificate. The apps of a partner without agents connect in
// the same way, with their own ALPN. Every other connection continues unchanged, including the app's
// own TLS.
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
  inbound: Inbound,
  { caller }: Plain,
  stream: Stream,
): boolean =>
  (inbound.at.port.isExported === true || partnersAt(inbound) !== undefined) &&
  caller === undefined &&
  !context.resumed.has(stream);

/**
 * The partners without agents to which the port is exported. Their ClientHello looks like any other,
 * so it is theirs only where no client could send the app's own TLS.
 */
function partnersAt({ view, at: { port } }: Inbound): readonly string[] | undefined {
  if (port.exports === undefined || (port.protocol !== "http" && port.mtls !== "strict"))
    return undefined;
  const names = (view.snapshot.partners ?? [])
    .filter(({ name, label }) => !label && port.exports?.some(({ partner }) => partner === name))
    .map(({ name }) => name);
  return names.length === 0 ? undefined : names;
}

/** Undefined: the ClientHello is for the app. */
function settingsFor(inbound: Inbound, offersIstio: boolean) {
  const { at, workload } = inbound;
  // Never `istio-peer-exchange`, after which the sidecar would send a metadata preamble.
  if (offersIstio && at.port.isExported) return { as: workload.identity, alpns: ["istio"] };
  const partners = partnersAt(inbound);
  const alpns = at.port.protocol === "http" ? ["h2", "http/1.1"] : [];
  return partners && { as: workload.identity, alpns, partners };
}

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
    const settings = hello.is === "hello" && settingsFor(inbound, hello.offersIstio === true);
    if (!settings) {
      serve(stream, arrival);
      return;
    }
    new Handshake(proxy, stream, settings, deps.terminateMeshTls, {
      offer: { destinationKey, serverName: hello.serverName },
      onEstablished: (decrypted, _certificate, isResumed) => {
        deps.metrics.counter("ironmesh_mesh_handshakes_total").add();
        if (isResumed) deps.metrics.counter("ironmesh_mesh_resumed_total").add();
        const { address, port } = arrival;
        const partner = decrypted.mesh?.partner;
        serve(decrypted, { is: "sidecar", address, port, as: settings.as, partner });
      },
      refused: (reason, claimed) => {
        deps.metrics.counter("ironmesh_mesh_refused_total", { reason }).add();
        proxy.refuse(stream, reason, { ...deniedAt(inbound), identity: loggableIdentity(claimed) });
      },
    });
  });
}
