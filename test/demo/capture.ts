// Captures all TCP traffic across the router and reassembles each direction, so that a check can
// verify TLS 1.3 and search for plaintext. tcpdump captures the packets, and this file parses them
// (pcap, Linux cooked headers, RFC 9293, RFC 8446).
import type { ChildProcess } from "node:child_process";
import { readFileSync } from "node:fs";
import type { Lab } from "#cli/demo/lab/lab.ts";
import { ROUTER } from "#cli/demo/parts/layout.ts";

/** One direction of one connection. */
export interface Flow {
  readonly from: string;
  readonly to: string;
  readonly payload: Buffer;
}

/** Limit on the bytes stored per direction, far above the checks' traffic. */
const FLOW_BYTES_MAX = 16_777_216;

/** The kernel passes a partly filled block to tcpdump within two ticks of a 1 s timer. */
const DELIVERY_MS = 2_200;

export class Capture {
  readonly #child: ChildProcess;
  readonly #logFile: string;
  readonly #chunks: Buffer[] = [];

  private constructor(child: ChildProcess, logFile: string) {
    this.#child = child;
    this.#logFile = logFile;
    child.stdout?.on("data", (bytes: Buffer) => this.#chunks.push(bytes));
  }

  /** Resolves once the capture runs. */
  static async start(lab: Lab, logFile: string): Promise<Capture> {
    // -p: promiscuous mode would need more privileges. DNS is not mesh traffic.
    // With --immediate-mode, each packet takes 256 KiB of the buffer, so a busy machine loses some.
    const command = "tcpdump -i any -B 65536 -p -n -s 0 -U -Z root -w - tcp and not port 53";
    const child = lab.spawn(ROUTER, command.split(" "), { uid: 0, stdio: "pipe", log: logFile });
    const capture = new Capture(child, logFile);
    // The file header is written once the capture runs.
    await new Promise<void>((resolve, reject) => {
      child.stdout?.once("data", () => resolve());
      child.once("exit", () => reject(new Error(`tcpdump exited immediately: see ${logFile}`)));
    });
    return capture;
  }

  async stop(): Promise<readonly Flow[]> {
    const ended = new Promise<void>((resolve) => this.#child.once("close", () => resolve()));
    await Bun.sleep(DELIVERY_MS);
    this.#child.kill("SIGINT");
    await ended;
    // Fail on any dropped packet, because it might have been the plaintext one.
    const lost = /([0-9]+) packets dropped by kernel/.exec(
      readFileSync(this.#logFile, "utf8"),
    )?.[1];
    if (lost !== "0") throw new Error(`the capture lost ${lost ?? "an unknown number of"} packets`);
    return flowsOf(Buffer.concat(this.#chunks));
  }
}

interface Segment {
  readonly from: string;
  readonly to: string;
  readonly sequence: number;
  readonly isSyn: boolean;
  readonly payload: Buffer;
}

interface OpenFlow {
  readonly from: string;
  readonly to: string;
  readonly parts: Buffer[];
  readonly first: number;
  /** Sequence number of the next byte. */
  next: number;
  bytes: number;
}

/** Reads a pcap file of Linux cooked packets. */
export function flowsOf(pcap: Buffer): readonly Flow[] {
  const all: OpenFlow[] = [];
  const current = new Map<string, OpenFlow>();
  const linkType = pcap.length < 24 ? 0 : pcap.readUInt32LE(20);
  for (let at = 24; at + 16 <= pcap.length; ) {
    const length = pcap.readUInt32LE(at + 8);
    const segment = segmentOf(pcap.subarray(at + 16, at + 16 + length), linkType);
    at += 16 + length;
    if (segment === undefined) continue;
    const { from, to, sequence, isSyn } = segment;
    const key = `${from} ${to}`;
    const first = (sequence + (isSyn ? 1 : 0)) >>> 0;
    const known = current.get(key);
    // A SYN opens a new connection, unless it is a second copy or a retransmission of the known
    // one.
    const isNew = known === undefined || (isSyn && known.bytes > 0 && first !== known.first);
    const flow = isNew ? { from, to, first, next: first, parts: [], bytes: 0 } : known;
    if (isNew) {
      all.push(flow);
      current.set(key, flow);
    }
    append(flow, segment);
  }
  return all.map(({ from, to, parts }) => ({ from, to, payload: Buffer.concat(parts) }));
}

/** Every packet is captured twice, in and out, so duplicate bytes are dropped. Gaps are skipped. */
function append(flow: OpenFlow, { sequence, payload }: Segment): void {
  const ahead = (sequence - flow.next) | 0;
  const fresh = ahead < 0 ? payload.subarray(Math.min(-ahead, payload.length)) : payload;
  if (fresh.length === 0 || flow.bytes > FLOW_BYTES_MAX) return;
  flow.parts.push(fresh);
  flow.bytes += fresh.length;
  flow.next = (sequence + payload.length) >>> 0;
}

const LINUX_COOKED_V1 = 113;
const LINUX_COOKED_V2 = 276;

function segmentOf(packet: Buffer, linkType: number): Segment | undefined {
  const skip = linkType === LINUX_COOKED_V2 ? 20 : linkType === LINUX_COOKED_V1 ? 16 : 14;
  const ip = packet.subarray(skip);
  if (ip.length < 20) return undefined;
  const isVersion6 = ip.readUInt8(0) >> 4 === 6;
  if (isVersion6 && (ip.length < 40 || ip.readUInt8(6) !== 6)) return undefined; // extension headers: not ours
  const headerLength = isVersion6 ? 40 : (ip.readUInt8(0) & 15) * 4;
  const totalLength = isVersion6 ? 40 + ip.readUInt16BE(4) : ip.readUInt16BE(2);
  const source = isVersion6
    ? ip.subarray(8, 24).toString("hex")
    : [...ip.subarray(12, 16)].join(".");
  const target = isVersion6
    ? ip.subarray(24, 40).toString("hex")
    : [...ip.subarray(16, 20)].join(".");
  const tcp = ip.subarray(headerLength, totalLength);
  if (tcp.length < 20) return undefined;
  return {
    from: `${source}:${tcp.readUInt16BE(0)}`,
    to: `${target}:${tcp.readUInt16BE(2)}`,
    sequence: tcp.readUInt32BE(4),
    isSyn: (tcp.readUInt8(13) & 2) !== 0,
    payload: tcp.subarray((tcp.readUInt8(12) >> 4) * 4),
  };
}

const HANDSHAKE = 22;
const SERVER_HELLO = 2;
const SUPPORTED_VERSIONS = 43;
const KEY_SHARE = 51;

/**
 * The version chosen by a ServerHello at the start of the payload (0x0304 is TLS 1.3). Undefined if
 * there is none.
 */
export function tlsVersionChosen(payload: Buffer): number | undefined {
  if (!isServerHello(payload)) return undefined;
  return extensionValue(payload, SUPPORTED_VERSIONS) ?? payload.readUInt16BE(9);
}

/** The group of that ServerHello's key share (RFC 8446 4.2.8). Undefined if there is none. */
export const tlsGroupChosen = (payload: Buffer): number | undefined =>
  isServerHello(payload) ? extensionValue(payload, KEY_SHARE) : undefined;

const isServerHello = (payload: Buffer): boolean =>
  payload.length >= 49 && payload[0] === HANDSHAKE && payload[5] === SERVER_HELLO;

/** The first 16 bits of a ServerHello's extension. */
function extensionValue(payload: Buffer, type: number): number | undefined {
  const sessionIdLength = payload.readUInt8(43);
  let at = 44 + sessionIdLength + 3; // cipher suite, compression
  const end = Math.min(payload.length, at + 2 + payload.readUInt16BE(at));
  for (at += 2; at + 4 <= end; at += 4 + payload.readUInt16BE(at + 2)) {
    if (payload.readUInt16BE(at) === type) return payload.readUInt16BE(at + 4);
  }
  return undefined;
}

/**
 * True if the payload consists only of TLS records (RFC 8446 5.1). The last one may be truncated.
 */
export function isAllTlsRecords(payload: Buffer): boolean {
  for (let at = 0; at < payload.length; ) {
    if (at + 5 > payload.length) return true;
    const type = payload.readUInt8(at);
    if (type < 20 || type > 23 || payload.readUInt8(at + 1) !== 3) return false;
    at += 5 + payload.readUInt16BE(at + 3);
  }
  return true;
}
