// The formats between two builds on one host.
import {
  closed,
  constants,
  type Formats,
  stringified,
  strings,
  type,
  valuesNamed,
} from "../readers/format.ts";

const SUCCESSOR = "agent/os/process/successor.ts";
const FD_PASSING = "agent/os/tcp/fd-passing.ts";
const OLD_PROCESS = "agent/control/upgrade/old-process-messages.ts";
const ADMIN = "agent/api/session/admin.ts";
const SNAPSHOT = "agent/control/config/snapshot-store.ts";
const HOST_STATE = "agent/control/state/host-state.ts";
const UNDO = "agent/redirect/undo-records.ts";

export const HOST: Formats = {
  "handover(constants)": constants(SUCCESSOR, "COUNT CHANNEL_FD CANARY SEED"),
  "handover(state)": type(SUCCESSOR, "HandedOver"),
  "handover(socket names)": constants("agent/os/tcp/listener-names.ts", "CONNECT_QUEUE DATAGRAMS"),
  "relays(constants)": constants(
    FD_PASSING,
    "RELAY_BATCH_FORMAT STORED_RELAYS_NAME STORED_BATCHES",
  ),
  "relays(relay)": type("agent/contracts/mesh/relay-state.ts", "MovedRelay"),
  "relays(facts)": type("agent/proxy/handover/restore-relay.ts", "Facts"),
  "old-process(constants)": constants(OLD_PROCESS, "FORMAT"),
  "old-process(to)": type(OLD_PROCESS, "ToOldProcess"),
  "old-process(from)": type(OLD_PROCESS, "FromOldProcess"),
  "flow-file(layout)": constants(
    "agent/proxy/udp/flow-file/file-record.ts",
    "FLOW_FILE .+_WORDS BUCKETS",
  ),
  "flow-file(lists)": constants(
    "agent/proxy/udp/flow-file/saved-flows.ts",
    "HEADER_BYTES LIST_BYTES",
  ),
  "flow-file(list)": type("agent/proxy/udp/flow-file/saved-flows.ts", "Checkpoint"),
  "stage-file(constants)": constants("agent/control/pending/saved-stage.ts", "FORMAT"),
  "stage-file(content)": stringified("agent/control/pending/saved-stage.ts", "stages"),
  "containers-helper": type("agent/contracts/hosts/containers-line.ts", "ContainersLine"),

  "admin(paths)": constants(ADMIN, "ADMIN_PATHS ISTIO_METRICS_PATH"),
  "admin(status)": type(ADMIN, "AgentStatus"),
  "admin(certificates)": type(ADMIN, "AgentCertificate"),
  "admin(names)": type(ADMIN, "DnsNameStatus"),
  "admin(members)": type("agent/api/session/gossip.ts", "MembersResponse"),

  "host-file(names)": valuesNamed(
    ["agent/control/", "agent/api/session/", UNDO, "agent/os/host/container-cgroups.ts"],
    /(?:[A-Z_]*FILE|[A-Z_]*DIRECTORY|GUARDED_PORTS)/,
  ),
  "host-file(links to builds)": type("agent/os/process/builds.ts", "BuildLink"),
  "host-file(snapshot)": constants(SNAPSHOT, "FORMAT SOURCES COMPILED CHANGES REQUIRED"),
  "host-file(snapshot/sources.json)": type(SNAPSHOT, "Sources"),
  "host-file(snapshot/changes.log)": type(SNAPSHOT, "StoredChange"),
  "host-file(manifest)": type("agent/api/session/session.ts", "Manifest"),
  "host-file(host.json)": type(HOST_STATE, "HostState"),
  "host-file(servers.json)": stringified(HOST_STATE, "movedTo"),
  "host-file(trust.json)": stringified(HOST_STATE, "roots"),
  "host-file(identity)": type("agent/control/identity/identity-files.ts", "StoredIdentity"),
  "host-file(join-attempt.json)": type("agent/control/identity/join-attempt.ts", "StoredAttempt"),
  "host-file(issuer-keys.json)": stringified("agent/control/identity/jwks-store.ts", "keys"),
  "host-file(gossip.json)": stringified("agent/control/gossip/member-list.ts", "members"),
  "host-file(down-hosts.json)": stringified("agent/control/gossip/down-hosts-file.ts", "current"),
  "host-file(readiness.json)": stringified("agent/control/gossip/readiness-overrides.ts", "all"),
  "host-file(metrics-certificate.json)": type(
    "agent/control/admin/metrics-tls.ts",
    "MetricsCertificate",
  ),
  "host-file(given-credentials)": type("agent/api/session/credentials.ts", "HostCredential"),
  "host-file(revoked-sessions)": type("agent/api/session/oidc.ts", "SessionRevocation"),
  "host-file(undo)": type(UNDO, "UndoRecord"),
  "host-file(redirect-options)": type(UNDO, "RuleOptions"),

  // A release removes only the objects that it knows.
  "firewall(names)": closed(strings(["agent/redirect/"], /\b(?:ironmesh|IRONMESH)\w*/)),
  "firewall(conntrack labels)": valuesNamed(["agent/redirect/"], /[A-Z_]+_LABEL/),
  "firewall(marks)": constants("agent/os/sys/marks.ts", "[A-Z_]+"),
  "firewall(device routes)": constants("agent/redirect/backends/device-routes.ts", "PROTOCOL"),
};
