// Terminates the TLS of external clients on one data thread. The runtime cannot share ticket keys
// between threads, so a gateway's client moves to the thread that issued its ticket
// (docs/design/gateways.md).
import type { Log } from "#agent/base/log.ts";
import type { ThreadConfig } from "#agent/control/supervisor/thread-messages.ts";
import type { Loop } from "#agent/os/loop/loop.ts";
import type { TcpStream } from "#agent/os/tcp/tcp.ts";
import { GatewayTls } from "#agent/os/tls/terminate.ts";
import type { GatewayAddress } from "#agent/proxy/context/gateway-listener.ts";
import type { TerminateTls, TlsClient } from "#agent/proxy/context/proxy-context.ts";
import type { DataPlane } from "#agent/proxy/data-plane.ts";
import { serveMovedClient } from "#agent/proxy/gateway/gateway.ts";
import { ClientMailbox } from "./client-mailbox.ts";
import { TicketIssuers } from "./ticket-issuers.ts";

export interface TerminationDeps
  extends Pick<ThreadConfig, "index" | "credentialDirs" | "resumptionMemory"> {
  readonly loop: Loop;
  readonly plane: DataPlane;
  readonly log: Log;
}

export class TlsTermination {
  readonly tls: GatewayTls;
  /** Open it while the thread accepts a gateway's clients. */
  readonly mailbox: ClientMailbox;
  readonly #deps: TerminationDeps;
  readonly #issuers: TicketIssuers;

  constructor(deps: TerminationDeps) {
    const { loop, plane, index, resumptionMemory } = deps;
    this.#deps = deps;
    this.tls = new GatewayTls(loop, deps.log, deps.credentialDirs);
    this.#issuers = new TicketIssuers(resumptionMemory.issuers);
    this.mailbox = new ClientMailbox(
      { index, memory: resumptionMemory.mailboxes },
      {
        loop,
        onClient: ({ stream, listenAddress, hello }) =>
          plane.accept.gateway(stream, (view) =>
            serveMovedClient(plane, view, { listenAddress, hello }, stream, this.onThisThread),
          ),
      },
    );
  }

  /** Only TCP clients reach this. */
  readonly onThisThread: TerminateTls = (transport, hello, settings, client) => {
    const { index, plane } = this.#deps;
    this.mailbox.reportLoad(plane.openConnections);
    this.tls.accept(transport as TcpStream, hello, settings, {
      ...client.offer,
      refused: client.refused,
      onEstablished: (stream, certificate, isResumed) => {
        const keyName = isResumed ? client.offer.ticketKeyName : undefined;
        this.#issuers.record(index, clientKey(stream.peerAddress, client), keyName);
        client.onEstablished(stream, certificate, isResumed);
      },
    });
  };

  /** Falls back to this thread if the issuer is unknown, has stopped or has too many connections. */
  onIssuingThread(listenAddress: GatewayAddress): TerminateTls {
    return (transport, hello, settings, client) => {
      const stream = transport as TcpStream;
      const { ticketKeyName } = client.offer;
      const issuer =
        ticketKeyName === undefined
          ? undefined
          : this.#issuers.find(ticketKeyName, clientKey(stream.peerAddress, client));
      this.mailbox.reportLoad(this.#deps.plane.openConnections);
      if (issuer !== undefined && this.mailbox.send(issuer, { stream, listenAddress, hello }))
        client.onMoved();
      else this.onThisThread(stream, hello, settings, client);
    };
  }
}

const clientKey = (address: string, { offer }: TlsClient): string =>
  `${address} ${offer.destinationKey} ${offer.serverName}`;
