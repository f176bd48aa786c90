// The fields of struct tcp_info (linux/tcp.h) that show whether a peer responds. Every supported
// kernel has them.
import { ARGUMENTS_AT, type Loop } from "#agent/os/loop/loop.ts";
import { SOL_TCP, TCP_INFO } from "#agent/os/sys/libc.ts";

export interface TcpInfo {
  isEstablished: boolean;
  /** Timeouts of the oldest unacknowledged segment. */
  retransmits: number;
  /** Keepalive and zero-window probes without a reply. */
  probes: number;
  /** Segments that were sent and not acknowledged. */
  unacked: number;
  /** Milliseconds since the last data arrived. */
  noDataMs: number;
  /** Milliseconds since the last acknowledgement arrived. A peer's keepalive probe is none. */
  quietMs: number;
  segmentsIn: number;
  rttMs: number;
  totalRetransmits: number;
  /** Bytes acknowledged and received, modulo 2^32 each. It changes with any progress. */
  progressBytes: number;
}

const ESTABLISHED = 1;
const RETRANSMITS_AT = 2;
const PROBES_AT = 3;
const UNACKED_AT = 24;
const LAST_DATA_RECEIVED_AT = 52;
const LAST_ACK_RECEIVED_AT = 56;
const RTT_US_AT = 68;
const TOTAL_RETRANSMITS_AT = 100;
const BYTES_ACKED_AT = 120;
const BYTES_RECEIVED_AT = 128;
const SEGMENTS_IN_AT = 140;
const INFO_BYTES = 144;
const LENGTH_AT = ARGUMENTS_AT + 64;
const INFO_AT = ARGUMENTS_AT + 128;

const info: TcpInfo = {
  isEstablished: false,
  retransmits: 0,
  probes: 0,
  unacked: 0,
  noDataMs: 0,
  quietMs: 0,
  segmentsIn: 0,
  rttMs: 0,
  totalRetransmits: 0,
  progressBytes: 0,
};

/** The next call overwrites the result. Undefined if `fd` is not a TCP socket. */
export function readTcpInfo(loop: Loop, fd: number): Readonly<TcpInfo> | undefined {
  const { words, bytes } = loop.arena;
  words[LENGTH_AT >> 2] = INFO_BYTES;
  if (loop.libc.getsockopt(fd, SOL_TCP, TCP_INFO, loop.at(INFO_AT), loop.at(LENGTH_AT)) !== 0)
    return undefined;
  info.isEstablished = bytes[INFO_AT] === ESTABLISHED;
  info.retransmits = bytes[INFO_AT + RETRANSMITS_AT] as number;
  info.probes = bytes[INFO_AT + PROBES_AT] as number;
  info.unacked = words[(INFO_AT + UNACKED_AT) >> 2] as number;
  info.noDataMs = words[(INFO_AT + LAST_DATA_RECEIVED_AT) >> 2] as number;
  info.quietMs = words[(INFO_AT + LAST_ACK_RECEIVED_AT) >> 2] as number;
  info.segmentsIn = words[(INFO_AT + SEGMENTS_IN_AT) >> 2] as number;
  info.rttMs = (words[(INFO_AT + RTT_US_AT) >> 2] as number) / 1_000;
  info.totalRetransmits = words[(INFO_AT + TOTAL_RETRANSMITS_AT) >> 2] as number;
  info.progressBytes =
    (words[(INFO_AT + BYTES_ACKED_AT) >> 2] as number) +
    (words[(INFO_AT + BYTES_RECEIVED_AT) >> 2] as number);
  return info;
}
