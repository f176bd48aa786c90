// Carries a session's payloads in packets that fit wherever the app's own datagram would
// (docs/design/mesh-protocol.md). Unless the path is known to have room for our overhead, a payload
// is split into a head, which is exactly as long on the wire as the app's datagram, and a tail.
//
// The kernel's path MTU is only an upper limit, so a padded probe must confirm it (RFC 8899 4.1).
// The acknowledgement is a probe without padding. Both carry the probed length as their flow id.
import { type IpFields, type RemoteSocket, TAG_BYTES } from "#agent/base/net/datagrams.ts";
import {
  type DatagramType,
  HEAD,
  PAYLOAD_AT,
  PROBE,
  SEALED_OVERHEAD,
  SEALED_PAYLOAD_MAX,
  TAIL,
  WHOLE,
} from "#agent/protocol/mesh/datagram-cipher.ts";
import type { UdpContext } from "#agent/proxy/udp/udp-context.ts";
import type { KeyPhases } from "./key-phases.ts";
import { ADDRESSED_FLOW, PORT_BYTES } from "./session-messages.ts";

/** The UDP payload at Linux's lowest path MTU, 552. */
const PATH_BYTES_MIN = 524;
/** The UDP payload at IPv6's lowest MTU, 1,280. It needs no probe (RFC 8899 5.1.2). */
const BASE_BYTES = 1_232;
const PROBE_INTERVAL_MS = 1_000;
/** Outlasts one lost probe. */
const CONFIRMED_MS = 2_500;

type OnPayload = (
  flow: number,
  bytes: Uint8Array,
  start: number,
  end: number,
  ipFields: IpFields,
) => void;

export class SessionTransport {
  readonly #udp: UdpContext;
  readonly #keys: KeyPhases;
  readonly #socket: RemoteSocket;
  readonly #onPayload: OnPayload;
  #pathBytes = 0;
  #nextProbeMs = 0;
  #confirmedBytes = 0;
  #confirmedUntilMs = 0;

  constructor(udp: UdpContext, keys: KeyPhases, socket: RemoteSocket, onPayload: OnPayload) {
    this.#udp = udp;
    this.#keys = keys;
    this.#socket = socket;
    this.#onPayload = onPayload;
  }

  /**
   * The payload must lie outside the scratch region. Returns false if it was dropped, which is
   * counted.
   */
  send(flow: number, bytes: Uint8Array, start: number, end: number, ipFields: IpFields): boolean {
    const length = end - start;
    if (length > SEALED_PAYLOAD_MAX) {
      this.#udp.drops.add("too_long");
      return false;
    }
    const appBytes = flow === ADDRESSED_FLOW ? length - PORT_BYTES : length;
    const tailAt = start + appBytes - SEALED_OVERHEAD;
    // The kernel would also fragment the app's own datagram if that exceeds the path MTU.
    const isSent =
      this.#checkFit(length + SEALED_OVERHEAD) || appBytes > this.#pathBytes
        ? this.#seal(WHOLE, flow, { bytes, start, end }, ipFields)
        : this.#seal(HEAD, flow, { bytes, start, end: tailAt }, ipFields) &&
          this.#seal(TAIL, flow, { bytes, start: tailAt, end }, ipFields);
    if (!isSent) this.#udp.drops.add("not_sent");
    return isSent;
  }

  pathBytes(bypassesCache?: boolean): number {
    return this.#socket.pathBytes(bypassesCache);
  }

  /** True if the path is known to carry this length. Sends a probe if one is due. */
  #checkFit(sealedBytes: number): boolean {
    if (sealedBytes <= PATH_BYTES_MIN) return true;
    const nowMs = this.#udp.proxy.context.nowMs();
    this.#pathBytes = this.#socket.pathBytes();
    if (sealedBytes > this.#pathBytes) return false;
    if (sealedBytes <= BASE_BYTES) return true;
    if (nowMs >= this.#nextProbeMs) {
      this.#nextProbeMs = nowMs + PROBE_INTERVAL_MS;
      this.#sendProbe(this.#pathBytes, this.#pathBytes - SEALED_OVERHEAD);
    }
    return sealedBytes <= this.#confirmedBytes && nowMs < this.#confirmedUntilMs;
  }

  #sendProbe(probedBytes: number, padding: number): void {
    if (this.#keys.cipher.isSpent) return;
    this.#seal(PROBE, probedBytes, { bytes: new Uint8Array(padding), start: 0, end: padding }, 0);
  }

  #seal(
    type: DatagramType,
    flow: number,
    payload: { readonly bytes: Uint8Array; readonly start: number; readonly end: number },
    ipFields: IpFields,
  ): boolean {
    const { bytes, start } = this.#udp.datagrams.scratch;
    const end = this.#keys.cipher.seal(flow, payload, bytes, start, type);
    return this.#socket.send(bytes, start, end, ipFields);
  }

  /** Takes the datagram that the keys have just opened. */
  receive(bytes: Uint8Array, sealedStart: number, sealedEnd: number, ipFields: IpFields): void {
    const { cipher, reassembly } = this.#keys.lastUsed;
    const { type, flow, counter } = cipher;
    const start = sealedStart + PAYLOAD_AT;
    const end = sealedEnd - TAG_BYTES;
    if (type === WHOLE) this.#onPayload(flow, bytes, start, end, ipFields);
    else if (type === PROBE) this.#onProbe(flow, start === end);
    else {
      const part = bytes.subarray(start, end);
      const whole = reassembly.add({ isHead: type === HEAD, counter, flow, bytes: part, ipFields });
      if (whole !== undefined)
        this.#onPayload(flow, whole.bytes, 0, whole.bytes.length, whole.ipFields);
    }
  }

  #onProbe(probedBytes: number, isAcknowledgement: boolean): void {
    if (isAcknowledgement) {
      this.#confirmedBytes = probedBytes;
      this.#confirmedUntilMs = this.#udp.proxy.context.nowMs() + CONFIRMED_MS;
    } else this.#sendProbe(probedBytes, 0);
  }
}
