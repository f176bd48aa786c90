// TLS of clients from outside, ended here: certificates by server name, and of clients what their server asks for. The ClientHello was read
// from our own socket, because the runtime's listener asks all clients of a port for a certificate or none.
import type { X509Certificate } from "node:crypto";
import { Crowd } from "../../base/fair-set.ts";
import type { Log } from "../../base/log.ts";
import { networkOf } from "../../base/net/ip-text.ts";
import { IGNORE, type MeshRefusal, type Stream } from "../../base/net/net.ts";
import type { ClientTerms, TlsTerms } from "../../base/net/tls-settings.ts";
import type { Loop } from "../loop/loop.ts";
import { setOption } from "../loop/socket.ts";
import { SOL_TCP, TCP_QUICKACK } from "../sys/libc.ts";
import type { TcpStream } from "../tcp/tcp.ts";
import { handshakeTurns } from "./accept-queue.ts";
import { describeCertificate } from "./client-certificate.ts";
import { chainRefusal, namesIn } from "./mesh-certificate.ts";
import { TlsFiles } from "./tls-files.ts";
import { acceptTls } from "./tls-runtime.ts";
import { HANDLERS, type RawSocket, TlsStream } from "./tls-stream.ts";

/** As MeshTls. */
const HANDSHAKE_TIMEOUT_MS = 5_000;
const HANDSHAKES_MAX = 1_024;

export type EdgeRefusal = MeshRefusal | "wrong_name" | "wrong_certificate";

export interface EdgeClient {
  /** That it asks for. Of several certificates it is shown the one for that name. */
  readonly serverName: string | undefined;
  /** Its handshake is done, and its certificate is what the terms want. `certificate`: as describeCertificate() has it; undefined: it showed none. */
  proven(stream: Stream, certificate?: string): void;
  /** Nothing follows. */
  refused(reason: EdgeRefusal): void;
}

export class EdgeTls {
  readonly #loop: Loop;
  readonly #files: TlsFiles;
  readonly #view: Buffer;
  /** Handshakes under way, by address. */
  readonly #unproven = new Crowd<TlsStream>(HANDSHAKES_MAX);
  readonly #waiting = new WeakMap<
    TlsStream,
    { readonly terms: TlsTerms; readonly client: EdgeClient }
  >();

  constructor(loop: Loop, log: Log, credentialPlaces: readonly string[]) {
    this.#loop = loop;
    this.#files = new TlsFiles(loop, log, credentialPlaces);
    this.#view = Buffer.from(loop.arena.buffer);
  }

  /** `hello`: all that was received of `carrier`, which is not to be used any more. */
  accept(carrier: TcpStream, hello: Uint8Array, terms: TlsTerms, client: EdgeClient): void {
    const context = this.#files.serverContextOf(terms, client.serverName);
    if (context === undefined) {
      carrier.reset();
      client.refused("no_certificate");
      return;
    }
    const stream = new TlsStream(this.#loop, this.#view, IGNORE, "outside");
    stream.peerAddress = carrier.peerAddress;
    stream.peerPort = carrier.peerPort;
    this.#waiting.set(stream, { terms, client });
    const caller = networkOf(carrier.peerAddress);
    const room = this.#unproven.makeRoom(caller, () => true);
    if (typeof room === "object") this.#refuse(room.ends, "overloaded");
    this.#unproven.add(caller, stream);
    stream.limitHandshake(HANDSHAKE_TIMEOUT_MS, () => {
      this.#unproven.delete(caller, stream);
      this.#tell(stream, "tls_error"); // unless it is done
    });
    const fd = carrier.handOff();
    const begin = (): boolean => {
      if (stream.isGone) {
        this.#loop.closeLater(fd);
        return false;
      }
      acceptTls(this.#loop, {
        fd,
        data: stream,
        received: hello,
        tls: {
          secureContext: context,
          requestCert: terms.clients !== undefined,
          rejectUnauthorized: false,
          ALPNProtocols: wireAlpn(terms.alpn),
        },
        socket: this.#handlers,
      });
      this.#loop.yieldSoon();
      return true;
    };
    const waiter = {
      caller,
      handshakeSteps: 2, // its hello, and what ends the handshake
      beginHandshake: begin,
      refuseHandshake: () => {
        this.#refuse(stream, "overloaded");
        this.#loop.closeLater(fd);
      },
    };
    if (handshakeTurns(this.#loop).ask(waiter)) begin();
  }

  #refuse(stream: TlsStream, reason: EdgeRefusal): void {
    this.#tell(stream, reason);
    stream.reset();
  }

  #tell(stream: TlsStream, reason: EdgeRefusal): void {
    const waiting = this.#waiting.get(stream);
    this.#waiting.delete(stream);
    waiting?.client.refused(reason);
  }

  readonly #handlers = {
    ...HANDLERS,
    open: (socket: RawSocket): void => socket.data.opened(socket),
    handshake: (socket: RawSocket, _isDone: boolean, error: Error | null): void => {
      const stream = socket.data;
      const waiting = this.#waiting.get(stream);
      if (waiting === undefined) return; // a second verdict
      const { clients } = waiting.terms;
      const certificate = clients && certificateOf(socket);
      const refusal = clients && clientRefusal(certificate, error, clients);
      if (refusal !== undefined) {
        this.#refuse(stream, refusal);
        return;
      }
      this.#waiting.delete(stream);
      // We say nothing now. A client with Nagle's algorithm sends its request when its last word is acknowledged, which the kernel puts off for 40 ms.
      setOption(this.#loop, socket.fd, SOL_TCP, TCP_QUICKACK, 1);
      stream.handshakeDone();
      stream.setOpen();
      waiting.client.proven(stream, certificate && describeCertificate(certificate));
    },
  };
}

const certificateOf = (socket: RawSocket): X509Certificate | undefined =>
  socket.getPeerX509Certificate() as unknown as X509Certificate | undefined;

/** Undefined: it may come in. */
function clientRefusal(
  certificate: X509Certificate | undefined,
  error: Error | null,
  terms: ClientTerms,
): EdgeRefusal | undefined {
  if (certificate === undefined) return terms.isRequired ? "no_certificate" : undefined;
  const refusal = chainRefusal(error);
  if (refusal !== undefined && !terms.skipsVerification) return refusal;
  // A session is resumed for days, without another look at the certificate that it began with.
  const isOver = Date.parse(certificate.validTo) <= Date.now();
  if (isOver && !terms.skipsVerification) return "expired";
  const { names, hashes, keys } = terms;
  const own = namesIn(certificate).map((name) => name.replace(/^[^:]+:/, ""));
  if (names !== undefined && !names.some((name) => own.includes(name))) return "wrong_name";
  if (hashes === undefined && keys === undefined) return undefined;
  const isKnown = hashes?.includes(hashOf(certificate)) || keys?.includes(keyHashOf(certificate));
  return isKnown ? undefined : "wrong_certificate";
}

const hashOf = ({ fingerprint256 }: X509Certificate): string =>
  fingerprint256.replaceAll(":", "").toLowerCase();

function keyHashOf({ publicKey }: X509Certificate): string {
  const { createHash } = process.getBuiltinModule("node:crypto");
  const key = publicKey.export({ type: "spki", format: "der" });
  return createHash("sha256").update(key).digest("base64");
}

/** RFC 7301 3.1. */
const wireAlpn = (protocols: readonly string[]): Buffer =>
  Buffer.concat(protocols.flatMap((one) => [Buffer.from([one.length]), Buffer.from(one)]));
