// TLS origination to servers that are not agents, as a DestinationRule or a BackendTLSPolicy
// configures it. Trusts the host's CAs or a CA file, and presents a client certificate if the server
// wants one. Sends no data before the server's certificate is verified, by its SANs only (RFC 9525).

import type { Log } from "#agent/base/log.ts";
import { ipFamily } from "#agent/base/net/ip-text.ts";
import {
  type CloseReason,
  IGNORE,
  type MeshTarget,
  type Network,
  type PlainTarget,
  type Stream,
  type StreamHandler,
  type TlsOrigination,
} from "#agent/base/net/net.ts";
import { type Loop, SCRATCH_AT } from "#agent/os/loop/loop.ts";
import { connectTcp, type DialFrom, setProbes } from "#agent/os/loop/socket.ts";
import { MSG_NOSIGNAL } from "#agent/os/sys/libc.ts";
import { isReservedFd } from "#agent/os/sys/reserved-fds.ts";
import type { OwnSources } from "#agent/os/tcp/source-address.ts";
import { TcpStream } from "#agent/os/tcp/tcp.ts";
import { ChainExpiries } from "./chain-expiry.ts";
import { requestHandshake } from "./handshakes.ts";
import { chainRefusal, namesIn } from "./mesh-certificate.ts";
import { TlsFiles } from "./tls-files.ts";
import { tlsRuntime, wireAlpn } from "./tls-runtime.ts";
import { HANDLERS, type PeerCertificate, TlsStream } from "./tls-stream.ts";
import { type Trust, TrustWatcher } from "./trust/trust-watcher.ts";
import { TunnelledTls } from "./tunnel/tunnelled-tls.ts";
import type { ConnectOptions, TlsRuntime } from "./types.ts";

/** A server that is dialled by TLS. */
export type TlsOriginationTarget = PlainTarget & { readonly tls: TlsOrigination };

export class TlsOriginator {
  readonly #loop: Loop;
  readonly #expiries: ChainExpiries;
  readonly #runtime: TlsRuntime;
  readonly #files: TlsFiles;
  readonly #sources: OwnSources;
  readonly #view: Buffer;
  readonly #targets = new WeakMap<TlsStream, TlsOriginationTarget & { readonly trust: Trust }>();
  readonly #trustWatcher: TrustWatcher;

  constructor(loop: Loop, sources: OwnSources, log: Log, credentialDirs: readonly string[]) {
    this.#loop = loop;
    this.#expiries = new ChainExpiries(loop);
    this.#runtime = tlsRuntime(loop);
    this.#files = new TlsFiles(loop, log, credentialDirs);
    this.#trustWatcher = new TrustWatcher(loop.wheel, log);
    this.#sources = sources;
    this.#view = Buffer.from(loop.arena.buffer);
  }

  dial(target: TlsOriginationTarget, handler: StreamHandler): Stream {
    const stream = new TlsStream(this.#loop, this.#view, handler, "external");
    return this.#begin(stream, target, (context) => this.#connect(stream, target, context));
  }

  /** Like dial(), inside a stream to `via`, which `mesh` opens. */
  dialInside(
    mesh: Network,
    via: MeshTarget,
    target: TlsOriginationTarget,
    handler: StreamHandler,
  ): Stream {
    const stream = new TunnelledTls(this.#loop, this.#view, handler);
    return this.#begin(stream, target, (context) =>
      stream.connect(
        (own) => mesh.dial(via, own),
        target.preamble,
        (fd) => this.#secure(stream, target, context, { fd }),
      ),
    );
  }

  /** Calls `connect` when the files and the scheduler allow it, unless the stream is closed by then. */
  #begin(
    stream: TlsStream,
    target: TlsOriginationTarget,
    connect: (context: unknown) => void,
  ): Stream {
    stream.peerAddress = target.address;
    stream.peerPort = target.port;
    const fail = (): void => this.#loop.again({ onReady: () => stream.failDial("unusable_file") });
    const group = this.#loop.scheduler.current;
    const withFiles = (): void => {
      const context = this.#files.contextOf(target.tls);
      if (context === undefined) {
        fail();
        return;
      }
      this.#targets.set(stream, { ...target, trust: context.trust });
      const begin = (): boolean => {
        if (stream.isGone) return false;
        connect(context.secureContext);
        return true;
      };
      if (requestHandshake(this.#loop, { group, beginHandshake: begin })) begin();
    };
    if (!this.#files.whenClientReady(target.tls, withFiles)) fail();
    return stream;
  }

  #connect(stream: TlsStream, target: TlsOriginationTarget, context: unknown): void {
    const { address, port, source, preamble } = target;
    const from = this.#sources.find(source, address);
    if (preamble !== undefined) {
      this.#sendPreamble(stream, target, context, { preamble, from });
      return;
    }
    const fd = from && connectTcp(this.#loop, address, port, from);
    const to = fd?.ok === true ? { fd: fd.value } : { hostname: address, port };
    this.#secure(stream, target, context, to);
  }

  /** Sends `preamble` in plaintext, and then starts TLS. */
  #sendPreamble(
    stream: TlsStream,
    target: TlsOriginationTarget,
    context: unknown,
    { preamble, from }: { readonly preamble: Uint8Array; readonly from: DialFrom | undefined },
  ): void {
    const loop = this.#loop;
    const fd = connectTcp(loop, target.address, target.port, from);
    if (!fd.ok) {
      loop.again({ onReady: () => stream.failDial(fd.error) });
      return;
    }
    const onOpen = (): void => {
      const own = plain.handOff();
      loop.arena.bytes.set(preamble, SCRATCH_AT);
      const sent = loop.libc.send(own, loop.at(SCRATCH_AT), preamble.length, MSG_NOSIGNAL);
      if (sent === preamble.length && !stream.isGone) {
        this.#secure(stream, target, context, { fd: own });
        return;
      }
      loop.closeLater(own);
      stream.failDial("EPIPE");
    };
    const onClose = (_: Stream, reason: CloseReason): void =>
      stream.failDial(reason.is === "connect_failed" ? reason.code : "ECONNRESET");
    const plain = new TcpStream(loop, fd.value, { ...IGNORE, onOpen, onClose }, target, true);
  }

  #secure(
    stream: TlsStream,
    { tls }: TlsOriginationTarget,
    context: unknown,
    to: Pick<ConnectOptions, "fd" | "hostname" | "port">,
  ): void {
    this.#runtime
      .connect({
        ...to,
        data: stream,
        allowHalfOpen: true,
        tls: {
          secureContext: context,
          serverName: isAddress(tls.serverName) ? "" : tls.serverName, // RFC 6066 3
          ALPNProtocols: tls.alpn === undefined ? Buffer.alloc(0) : wireAlpn([tls.alpn]),
          rejectUnauthorized: false,
        },
        socket: this.#handlers,
      })
      .catch((error: { code?: string }) => stream.failDial(error.code ?? "ECONNREFUSED"));
    this.#loop.yieldSoon();
  }

  readonly #handlers: ConnectOptions["socket"] = {
    ...HANDLERS,
    open: (socket) => {
      const keepalive = this.#targets.get(socket.data)?.keepalive;
      socket.data.opened(socket);
      if (isReservedFd(socket.fd)) socket.data.failDial("EMFILE");
      else setProbes(this.#loop, socket.fd, keepalive);
    },
    session: () => {},
    handshake: (socket, _isDone, error) => {
      const stream = socket.data;
      const target = this.#targets.get(stream);
      if (target === undefined) return; // a repeated handshake event
      this.#targets.delete(stream);
      const refusal = refusalOf(socket.getPeerX509Certificate(), error, target.tls);
      if (refusal !== undefined) {
        stream.failDial(refusal);
        return;
      }
      const verified = target.tls.skipsVerification ? undefined : socket.getPeerX509Certificate();
      stream.peerExpiry = verified && this.#expiries.of(socket, verified);
      if (verified !== undefined) this.#trustWatcher.watch(stream, target.trust);
      stream.setOpen();
      stream.handler.onOpen(stream);
    },
  };
}

/** Returns the reason for rejecting the server, or undefined if it is the intended one. */
export function refusalOf(
  certificate: PeerCertificate | undefined,
  error: Error | null,
  tls: TlsOrigination,
): string | undefined {
  const refusal = chainRefusal(error);
  if (certificate === undefined) return refusal ?? "no_certificate";
  if (tls.skipsVerification) return refusal === "tls_error" ? refusal : undefined;
  if (refusal !== undefined) return refusal;
  return (tls.names ?? [tls.serverName]).some((name) => isFor(certificate, name))
    ? undefined
    : "wrong_name";
}

function isFor(certificate: PeerCertificate, name: string): boolean {
  if (name === "") return false;
  if (isAddress(name)) return certificate.checkIP?.(name) !== undefined;
  if (name.includes("://")) return namesIn(certificate).includes(`URI:${name}`);
  if (certificate.checkHost?.(name, { subject: "never" }) !== undefined) return true;
  // Deno's checkHost() ignores wildcards. One stands for a single label, before at least two others.
  const parent = /^[a-z0-9-]+(\.[^.]+\..+)$/.exec(name.toLowerCase())?.[1];
  const wildcard = `dns:*${parent}`;
  return parent !== undefined && namesIn(certificate).some((one) => one.toLowerCase() === wildcard);
}

const isAddress = (name: string): boolean => ipFamily(name) !== 0;
