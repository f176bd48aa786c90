// Builds the access log record of an opaque connection, with the field names of Istio's JSON access
// log.
import type { AccessRecord } from "#agent/contracts/logs/logged-call.ts";
import type { Relay } from "#agent/proxy/connection/relay.ts";
import type { Peers } from "#agent/proxy/http/request/access-record.ts";

export interface ConnectionFacts extends Peers {
  /** Unix milliseconds. */
  readonly startedAt: number;
  readonly durationMs: number;
  readonly upstreamHost: string | undefined;
  readonly upstreamCluster: string | undefined;
  readonly route: string;
  readonly details: string | undefined;
  /** The decision id, if the connection was denied. */
  readonly decision?: string | undefined;
}

export const JUST_OPENED = { flags: "-", receivedBytes: 0, sentBytes: 0 };

export const connectionRecord = (
  relay: Pick<Relay, "flags" | "receivedBytes" | "sentBytes"> & {
    readonly transportFailure?: string | undefined;
    readonly localEnd?: string | undefined;
  },
  facts: ConnectionFacts,
): AccessRecord => ({
  start_time: new Date(facts.startedAt).toISOString(),
  protocol: "TCP",
  response_code: 0,
  response_flags: relay.flags,
  connection_termination_details: facts.details,
  decision_id: facts.decision,
  upstream_transport_failure_reason: relay.transportFailure,
  bytes_received: relay.receivedBytes,
  bytes_sent: relay.sentBytes,
  duration: Math.round(facts.durationMs),
  upstream_host: facts.upstreamHost,
  upstream_local_address: relay.localEnd,
  upstream_cluster: facts.upstreamCluster,
  downstream_local_address: facts.localAddress,
  downstream_remote_address: facts.downstreamAddress,
  downstream_peer_identity: facts.downstreamIdentity,
  requested_server_name: facts.serverName,
  route_name: facts.route,
});
