// Builds the access log record of a UDP flow: the fields of a connection, plus datagram counts in
// each direction.
import type { AccessRecord } from "#agent/contracts/logs/logged-call.ts";
import { type ConnectionFacts, connectionRecord } from "#agent/proxy/context/connection-record.ts";

export interface FlowCounters {
  /** Datagrams from downstream that were forwarded. */
  received: number;
  receivedBytes: number;
  /** Datagrams sent to downstream. */
  sent: number;
  sentBytes: number;
}

export function datagramRecord(
  flags: string,
  { receivedBytes, sentBytes, received, sent }: FlowCounters,
  facts: ConnectionFacts,
): AccessRecord {
  return {
    ...connectionRecord({ flags, receivedBytes, sentBytes }, facts),
    protocol: "UDP",
    datagrams_received: received,
    datagrams_sent: sent,
  };
}
