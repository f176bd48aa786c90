// TLS termination at a gateway: selects certificates by SNI, and verifies client certificates as
// each server requires. The ClientHello is read from our own socket first, because the runtime's
// listener requests a certificate from all clients of a port or from none.
import type { X509Certificate } from "node:crypto";
import { FairSet } from "#agent/base/fair-set.ts";
import type { Log } from "#agent/base/log.ts";
import { networkOf } from "#agent/base/net/ip-text.ts";
import { IGNORE, type MeshRefusal, type Stream } from "#agent/base/net/net.ts";
import type {
  ClientCertSettings,
  CredentialState,
  TlsOffer,
  TlsSettings,
} from "#agent/base/net/tls-settings.ts";
import type { SchedulingGroup } from "#agent/base/scheduling-group.ts";
import type { Loop } from "#agent/os/loop/loop.ts";
import { setOption, setResetOnClose } from "#agent/os/loop/socket.ts";
import { SOL_TCP, TCP_QUICKACK } from "#agent/os/sys/libc.ts";
import type { TcpStream } from "#agent/os/tcp/tcp.ts";
import { ChainExpiries } from "./chain-expiry.ts";
import { describeCertificate } from "./client-certificate.ts";
import { requestHandshake } from "./handshakes.ts";
import { chainRefusal, namesIn } from "./mesh-certificate.ts";
import { TicketContexts } from "./ticket-contexts.ts";
import { type TlsContext, TlsFiles } from "./tls-files.ts";
import { acceptTls, wireAlpn } from "./tls-runtime.ts";
import { HANDLERS, type RawSocket, TlsStream, tlsParametersOf } from "./tls-stream.ts";
import { TrustWatcher } from "./trust/trust-watcher.ts";

/**
 * Includes the wait in the handshake queue. It is longer than between agents, because a gateway's
 * client cannot fail over, and may need several retransmissions.
 */
const HANDSHAKE_TIMEOUT_MS = 15_000;
const HANDSHAKES_MAX = 1_024;

export type GatewayTlsRefusal =
  | MeshRefusal
  | "wrong_name"
  | "wrong_certificate"
  | "certificate_unavailable"
  | "certificate_expired"
  | "rejected_by_client";

/**
 * The errors of BoringSSL and rustls for a client's alert about our certificate (RFC 8446 6.2). In
 * TLS 1.3, OpenSSL sends that alert unencrypted, which appears as a record that cannot be decrypted.
 */
const CERTIFICATE_ALERT = /alert.*(?:certificate|unknown_?ca)|BAD_PACKET_LENGTH|cannot decrypt/i;

export interface GatewayTlsClient extends TlsOffer {
  /**
   * The handshake is done, and the client's certificate meets the settings. `certificate` is the
   * output of describeCertificate(), or undefined if it presented none.
   */
  onEstablished(stream: Stream, certificate: string | undefined, isResumed: boolean): void;
  /** No further call follows. */
  refused(reason: GatewayTlsRefusal): void;
}

interface Waiting {
  readonly settings: TlsSettings;
  readonly client: GatewayTlsClient;
  /** Absent while the files are being read. */
  readonly context?: TlsContext;
}

export class GatewayTls {
  readonly #loop: Loop;
  readonly #files: TlsFiles;
  readonly #ticketContexts: TicketContexts;
  readonly #view: Buffer;
  readonly #expiries: ChainExpiries;
  readonly #trustWatcher: TrustWatcher;
  /** Handshakes in progress, by address. */
  readonly #unverified = new FairSet<TlsStream>(HANDSHAKES_MAX);
  readonly #waiting = new WeakMap<TlsStream, Waiting>();

  constructor(loop: Loop, log: Log, credentialDirs: readonly string[]) {
    this.#loop = loop;
    this.#expiries = new ChainExpiries(loop);
    this.#files = new TlsFiles(loop, log, credentialDirs);
    this.#trustWatcher = new TrustWatcher(loop.wheel, log);
    this.#ticketContexts = new TicketContexts(loop.wheel);
    this.#view = Buffer.from(loop.arena.buffer);
  }

  /** `reply` may be late, or never called, while the disk is paused. */
  inspect(all: readonly TlsSettings[], reply: (states: readonly CredentialState[]) => void): void {
    this.#files.whenServerReady(all, () => reply(all.map((one) => this.#files.inspect(one))));
  }

  /** `hello` is everything received on `tcp` so far. `tcp` must not be used afterwards. */
  accept(tcp: TcpStream, hello: Uint8Array, settings: TlsSettings, client: GatewayTlsClient): void {
    const stream = new TlsStream(this.#loop, this.#view, IGNORE, "external");
    stream.peerAddress = tcp.peerAddress;
    stream.peerPort = tcp.peerPort;
    this.#waiting.set(stream, { settings, client });
    const caller = networkOf(tcp.peerAddress);
    const admission = this.#unverified.admit(caller, () => true);
    if (typeof admission === "object") this.#refuse(admission.evict, "overloaded");
    this.#unverified.add(caller, stream);
    stream.limitHandshake(HANDSHAKE_TIMEOUT_MS, () => {
      this.#unverified.delete(caller, stream);
      this.#notifyRefused(stream, "tls_error"); // does nothing if the handshake has completed
    });
    const group = this.#loop.scheduler.current;
    const fd = tcp.handOff();
    const refuse = (): void => {
      setResetOnClose(this.#loop, fd);
      this.#loop.closeLater(fd);
      this.#refuse(stream, "certificate_unavailable");
    };
    const withFiles = (): void => {
      const context = this.#files.serverContextOf(settings, client.serverName);
      if (context === undefined || stream.isGone) refuse();
      else this.#handshake(stream, { fd, hello, group }, { settings, client, context });
    };
    if (!this.#files.whenServerReady([settings], withFiles)) refuse();
  }

  #handshake(
    stream: TlsStream,
    { fd, hello, group }: { fd: number; hello: Uint8Array; group: SchedulingGroup },
    waiting: Required<Waiting>,
  ): void {
    const { settings, client, context } = waiting;
    this.#waiting.set(stream, waiting);
    const begin = (): boolean => {
      if (stream.isGone) {
        this.#loop.closeLater(fd);
        return false;
      }
      acceptTls(this.#loop, {
        fd,
        data: stream,
        received: hello,
        timeoutMs: HANDSHAKE_TIMEOUT_MS,
        tls: {
          secureContext: this.#resumable(context, settings, client) ?? context.secureContext,
          requestCert: settings.clients !== undefined,
          rejectUnauthorized: false,
          ALPNProtocols: wireAlpn(settings.alpn),
        },
        socket: this.#handlers,
      });
      this.#loop.yieldSoon();
      return true;
    };
    if (requestHandshake(this.#loop, { group, beginHandshake: begin })) begin();
  }

  /**
   * Returns undefined if the handshake must be a full one. The runtime verifies no certificate on
   * resumption, and cannot fall back to a full handshake if our own check fails.
   */
  #resumable(context: TlsContext, { clients }: TlsSettings, offer: TlsOffer): unknown {
    if (clients !== undefined || context.firstExpiryMs <= this.#loop.wallMs()) return undefined;
    return this.#ticketContexts.of(`${offer.destinationKey} ${offer.serverName ?? ""}`, context);
  }

  #refuse(stream: TlsStream, reason: GatewayTlsRefusal): void {
    this.#notifyRefused(stream, reason);
    stream.reset();
  }

  #notifyRefused(stream: TlsStream, reason: GatewayTlsRefusal): void {
    const waiting = this.#waiting.get(stream);
    this.#waiting.delete(stream);
    waiting?.client.refused(reason);
  }

  /** Also sets the stream's `peerExpiry`. */
  #expiryRefusal(socket: RawSocket, settings: ClientCertSettings): "expired" | undefined {
    const certificate = settings.skipsVerification ? undefined : socket.getPeerX509Certificate();
    socket.data.peerExpiry = certificate && this.#expiries.of(socket, certificate);
    return socket.data.peerExpiry?.isExpired === true ? "expired" : undefined;
  }

  readonly #handlers = {
    ...HANDLERS,
    open: (socket: RawSocket): void => socket.data.opened(socket),
    handshake: (socket: RawSocket, isDone: boolean, error: Error | null): void => {
      const stream = socket.data;
      const waiting = this.#waiting.get(stream);
      if (waiting?.context === undefined) return; // a repeated handshake event
      if (!isDone) {
        // The runtime closes the socket, after it has sent its own alert.
        this.#notifyRefused(stream, handshakeFailure(error, waiting.context));
        return;
      }
      const { clients } = waiting.settings;
      const certificate = clients && certificateOf(socket);
      const refusal =
        clients &&
        (clientRefusal(certificate, error, clients) ?? this.#expiryRefusal(socket, clients));
      if (refusal !== undefined) {
        this.#refuse(stream, refusal);
        return;
      }
      this.#waiting.delete(stream);
      if (certificate !== undefined && !clients?.skipsVerification)
        this.#trustWatcher.watch(stream, waiting.context.trust);
      // We send nothing at this point, so the kernel would delay its ACK by 40 ms. A client using
      // Nagle's algorithm waits for that ACK before sending its request.
      setOption(this.#loop, socket.fd, SOL_TCP, TCP_QUICKACK, 1);
      stream.tlsParameters = tlsParametersOf(socket);
      stream.handshakeDone();
      stream.setOpen();
      waiting.client.onEstablished(
        stream,
        certificate && describeCertificate(certificate),
        socket.isSessionReused(),
      );
    },
  };
}

function handshakeFailure(error: Error | null, { notAfterMs }: TlsContext): GatewayTlsRefusal {
  if (!CERTIFICATE_ALERT.test(error?.message ?? "")) return "tls_error";
  return notAfterMs < Date.now() ? "certificate_expired" : "rejected_by_client";
}

const certificateOf = (socket: RawSocket): X509Certificate | undefined =>
  socket.getPeerX509Certificate() as unknown as X509Certificate | undefined;

/** Returns undefined if the client is accepted. */
function clientRefusal(
  certificate: X509Certificate | undefined,
  error: Error | null,
  settings: ClientCertSettings,
): GatewayTlsRefusal | undefined {
  if (certificate === undefined) return settings.isRequired ? "no_certificate" : undefined;
  const refusal = chainRefusal(error);
  if (refusal !== undefined && !settings.skipsVerification) return refusal;
  const { names, hashes, keys } = settings;
  const own = namesIn(certificate).map((name) => name.replace(/^[^:]+:/, ""));
  if (names !== undefined && !names.some((name) => own.includes(name))) return "wrong_name";
  if (hashes === undefined && keys === undefined) return undefined;
  const isPinned = hashes?.includes(hashOf(certificate)) || keys?.includes(keyHashOf(certificate));
  return isPinned ? undefined : "wrong_certificate";
}

const hashOf = ({ fingerprint256 }: X509Certificate): string =>
  fingerprint256.replaceAll(":", "").toLowerCase();

function keyHashOf({ publicKey }: X509Certificate): string {
  const { createHash } = process.getBuiltinModule("node:crypto");
  const key = publicKey.export({ type: "spki", format: "der" });
  return createHash("sha256").update(key).digest("base64");
}
