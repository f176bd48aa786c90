// The formats that cross the network, apart from the HTTP API.
import { FIELD_SETS } from "#agent/policy/fail-closed/enforced-fields.ts";
import {
  closed,
  constants,
  type Formats,
  list,
  stringified,
  type,
  zod,
} from "../readers/format.ts";

const SESSION = "agent/api/session/session.ts";
const ATTESTATION = "agent/api/session/attestation.ts";
const ATTESTATION_REQUESTS = "agent/api/messages/attestation.ts";
const HOST_REQUESTS = "agent/api/messages/host-requests.ts";
const TRANSFER = "agent/control/gossip/revocation-transfer.ts";

export const PROTOCOLS: Formats = {
  "mesh-tls": constants(
    "agent/api/session/mesh-wire.ts",
    "MESH_ALPN_.+ DYNAMIC_SERVICE SERVER_NAME",
  ),
  mux: closed(
    constants(
      "agent/protocol/mesh/mux/frame.ts",
      "FRAME RULES STREAM_TYPES ONLY_ENDPOINT NO_ACCEPT REQUIRES_READY MARKS_FROM .+_BYTES .+_MAX",
    ),
  ),
  "mux-marks": closed(constants("agent/base/net/stream-capabilities.ts", "MARK")),
  "mux-timing": closed(constants("agent/base/format/phases.ts", "PHASES STEPS_PER_MS")),
  "datagram-session": closed(
    constants("agent/proxy/udp/session/session-messages.ts", "(?!NORMAL)[A-Z_]+"),
  ),
  "datagram-keys": constants("agent/proxy/udp/session/key-phases.ts", "KEY_LABEL ID_LABEL"),
  "datagram-types": closed(
    constants("agent/protocol/mesh/datagram-cipher.ts", "WHOLE HEAD TAIL PROBE"),
  ),
  "port-forward": constants("agent/contracts/mesh/user-tunnel.ts", "[A-Z_]+"),
  gossip: closed(constants("agent/membership/codec.ts", "KINDS NAME .+_MAX")),
  "gossip-statuses": closed(constants("agent/membership/claim.ts", "STATUSES")),
  "gossip-message": closed(type("agent/membership/codec.ts", "GossipPacket")),
  "revocation-transfer(query)": stringified(TRANSFER, "publicKey"),
  "revocation-transfer(request)": stringified(TRANSFER, "certificates"),
  "revocation-transfer(reply)": stringified(TRANSFER, "lines"),

  "session(constants)": constants(
    SESSION,
    "SESSION_PROTOCOL .+_CLOSE_CODE .+_HEADER .+_PREFIX .+_BYTES_MAX QUOTA_PATH REDIRECTS_ALL METRICS_SERVER_NAME",
  ),
  "session(to agent)": closed(type(SESSION, "ServerMessage")),
  "session(to server)": closed(zod("agent/api/messages/agent-messages.ts", "message")),
  "session(queries)": closed(type("agent/api/messages/queries.ts", "QueryBodies")),
  "session(unit)": closed(type(SESSION, "UnitBody")),
  "session(signed batch)": type("agent/api/session/deltas.ts", "SignedBatch"),
  "session(units)": constants("agent/api/session/deltas.ts", "LARGE_MESHES UNITS_MAX"),
  "session(edges)": constants("agent/api/session/edges.ts", "EDGES_FORMAT"),
  "session(recorded calls)": closed(type("agent/api/messages/call-record.ts", "CallRecord")),
  "session(bounds of recorded calls)": constants(
    "agent/api/telemetry/recorded-calls.ts",
    "[A-Z_]+_MAX",
  ),
  "session(staged change)": closed(type("agent/api/staging/stage-report.ts", "PendingUnit")),
  "session(oidc credential)": type("agent/api/session/oidc.ts", "OidcCredential"),
  "session(receipt)": type("registry/store/rollback.ts", "Receipt"),
  "field-set": list(["agent/policy/fail-closed/enforced-fields.ts"], () => [...FIELD_SETS.keys()]),

  "host-request(join)": zod(HOST_REQUESTS, "joinBody"),
  "attestation(constants)": constants(
    ATTESTATION,
    "JOIN_METHODS .+_PATH BINDING_PREFIX STS_.+ GET_CALLER_IDENTITY",
  ),
  "attestation(challenge)": zod(ATTESTATION_REQUESTS, "challengeBody"),
  "attestation(challenge reply)": type(ATTESTATION, "ChallengeResponse"),
  "attestation(evidence)": zod(ATTESTATION_REQUESTS, "evidenceBody"),
  "attestation(evidence reply)": type(ATTESTATION, "EvidenceResponse"),
  "attestation(ticket)": zod(ATTESTATION_REQUESTS, "ticketBody"),
  "attestation(sealed)": type("registry/hosts/attestation/join-routes.ts", "Sealed"),
  "host-request(certificates)": zod(HOST_REQUESTS, "certificateBody"),
  "host-request(addresses)": zod(HOST_REQUESTS, "addressesBody"),
  "host-request(readiness)": zod(HOST_REQUESTS, "readinessBody"),
  "host-request(jwt-svid)": zod(HOST_REQUESTS, "svidBody"),
  "host-request(step report)": zod(HOST_REQUESTS, "reportBody"),
  "host-request(restore evidence)": closed(zod("registry/backup/routes.ts", "evidenceBody")),
  "oidc-sharing(update)": closed(type("agent/api/session/oidc.ts", "SessionUpdate")),
  "oidc-sharing(update reply)": closed(type("agent/api/session/oidc.ts", "SessionUpdateReply")),
  "oidc-sharing(revocations)": closed(type("agent/api/session/oidc.ts", "RevocationDelta")),
  "oidc-sharing(revocations reply)": closed(type("agent/api/session/oidc.ts", "RevocationReply")),
  "roots(reply)": type("agent/api/session/trust.ts", "RootsResponse"),
  "roots(successor)": type("agent/api/session/trust.ts", "Successor"),
  "quota(request)": type("agent/quota/messages.ts", "TokenRequest"),
  "quota(reply)": type("agent/quota/messages.ts", "QuotaServerMessage"),
  "restore(constants)": constants(
    "agent/api/session/restore.ts",
    "RESTORE_CLOSE_CODE EVIDENCE_PATH ANNOUNCEMENT_PREFIX",
  ),
  "restore(announcement)": type("agent/api/session/restore.ts", "Announcement"),
  "restore(announcement reply)": type("agent/api/session/restore.ts", "AnnouncementReply"),
  "server-envelope": closed(zod("registry/peers/other-servers.ts", "envelope")),
  "server-note(rollouts)": closed(zod("agent/api/messages/rollout-report.ts", "serverNote")),
};
