// The socket of a TFTP flow to its server. The server answers each request from a new port, and
// expects the rest of the transfer there (RFC 1350 4). The client sees only the port that it called, so
// its own host has nothing further to redirect.
import type {
  AppSocket,
  DatagramEvents,
  DatagramSocket,
  IpFields,
  UnconnectedSocket,
} from "#agent/base/net/datagrams.ts";
import type { OriginalDestination } from "#agent/base/net/net.ts";

const READ_REQUEST = 1;
const WRITE_REQUEST = 2;
const ERROR = 5;
/** RFC 2347. */
const REQUEST_BYTES_MAX = 512;

/** `closed`: the sending socket is gone, so its owner is unknown. */
export type Sender = "server" | "other" | "closed";

export class TftpSocket implements DatagramSocket {
  readonly localPort: number;
  readonly #declared: AppSocket;
  readonly #others: UnconnectedSocket | undefined;
  /** The server's end of the transfer. The first reply to a request sets it, as in a client. */
  #transfer: OriginalDestination | undefined;
  /** Its retransmissions must not pass for the reply to the next request. */
  #previous: OriginalDestination | undefined;
  #isAcknowledged = false;
  /** False for a server that replies from the declared port. */
  #usesOtherPorts = false;

  /** `senderAt` is needed because anyone can send to the flow's port. */
  constructor(
    declared: AppSocket,
    events: DatagramEvents,
    senderAt: (from: OriginalDestination) => Sender,
  ) {
    this.localPort = declared.localPort;
    this.#declared = declared;
    this.#others = declared.openUnconnected?.((from, bytes, start, end) => {
      if (!isSame(from, this.#transfer)) {
        if (this.#transfer !== undefined || isSame(from, this.#previous)) return;
        const sender = senderAt(from);
        // A server closes its socket right after an error.
        const isError = opcodeOf(bytes, start, end) === ERROR;
        if (sender === "other" || (sender === "closed" && !isError)) return;
        this.#usesOtherPorts = true;
        if (!isError) this.#transfer = from;
      }
      events.onDatagram(bytes, start, end, 0);
    });
  }

  send(bytes: Uint8Array, start: number, end: number, ipFields?: IpFields): boolean {
    if (isTftpRequest(bytes, start, end)) {
      // A server may answer a repeated request from the same port.
      this.#previous = this.#isAcknowledged ? this.#transfer : undefined;
      this.#transfer = undefined;
    } else if (this.#transfer === undefined && this.#usesOtherPorts) {
      return false; // its transfer has ended, and the declared port would answer it with an error
    }
    this.#isAcknowledged = this.#transfer !== undefined;
    return this.#transfer === undefined
      ? this.#declared.send(bytes, start, end, ipFields)
      : this.#others?.sendTo(this.#transfer, bytes, start, end) === true;
  }

  sharePort(): void {
    this.#declared.sharePort();
  }

  close(): void {
    this.#declared.close();
    this.#others?.close();
  }
}

/** True for a read or write request with a file name and a transfer mode (RFC 1350 5). */
export function isTftpRequest(bytes: Uint8Array, start: number, end: number): boolean {
  const opcode = opcodeOf(bytes, start, end);
  if (opcode !== READ_REQUEST && opcode !== WRITE_REQUEST) return false;
  const fields = bytes.subarray(start + 2, Math.min(end, start + REQUEST_BYTES_MAX));
  const [file, mode = "", rest] = String.fromCharCode(...fields).split("\0");
  return file !== "" && /^(?:octet|netascii)$/i.test(mode) && rest !== undefined;
}

const opcodeOf = (bytes: Uint8Array, start: number, end: number): number | undefined =>
  end - start >= 4 && bytes[start] === 0 ? bytes[start + 1] : undefined;

const isSame = (a: OriginalDestination, b: OriginalDestination | undefined): boolean =>
  a.port === b?.port && a.address === b.address;
