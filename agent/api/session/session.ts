// What an agent and the config server say to each other: JSON over one WebSocket each (mTLS), and over HTTPS to join and to
// renew. Sources go out, every agent compiles for itself; so versions can differ. All sizes are bounded here.

import type { RolloutReport } from "../ironmesh/rollout-status.ts";
import type { ResourceDocument } from "../schema/document.ts";
import type { PendingStep } from "./adoption.ts";
import type { AcmeChallenge, HostCredential } from "./credentials.ts";
import type { DecisionResponse } from "./decisions.ts";
import type { DeltaMessage, PacksMessage } from "./deltas.ts";
import type { EdgeReport } from "./edges.ts";
import type { GossipView, MemberChange } from "./gossip.ts";
import type { ReportReply } from "./host-report.ts";
import type { ServerList } from "./server-list.ts";
import type { UpgradeOrder, UpgradeReply } from "./upgrades.ts";
import type { WatchReply } from "./watches.ts";

export const SERVER_PORT = 15010;
export const UNIT_BYTES_MAX = 1_048_576;
export const UNITS_PER_MESSAGE_MAX = 256;
export const MESSAGE_BYTES_MAX = 8_388_608;
/** How the server closes the session (RFC 6455 7.4.2) of a second machine that shows a host's certificate; with copyReason(). */
export const CLONE_CLOSE_CODE = 4410;
/** Agents of earlier versions show it as it is. */
export const cloneReason = (first: string): string =>
  `a copy of the machine at ${first}: join here with a token of its own`;
export const originalInCloneReason = (reason: string): string | undefined =>
  /^a copy of the machine at ([0-9a-fA-F.:]{2,45}): /.exec(reason)?.[1];

/** Of the request that opens a session: the addresses that the machine has, with commas. They only keep a host where it is: one that
 *  calls from another of its addresses (IPv4 then IPv6, another server) has not moved. */
export const ADDRESSES_HEADER = "ironmesh-addresses";
export const ADDRESSES_MAX = 32;
/** Places of one host that other programs have. */
export const PORT_CONFLICTS_MAX = 256;

/** POST /v1/addresses, from each address of the host that others may dial. */
export interface AddressesRequest {
  /** All that the host has. */
  readonly addresses: readonly string[];
  /** Where other programs listen than the workloads that declared their ports (agent/base/net/listen-address.ts): calls there are none of the mesh's. */
  readonly taken?: readonly string[] | undefined;
}
export interface AddressesResponse {
  /** Where the mesh knows the host now. */
  readonly addresses: readonly string[];
}

/** POST /v1/readiness, whenever something changes. Workloads with a probe, as `NAMESPACE/NAME`; of others nothing changes. */
export interface ReadinessRequest {
  readonly ready: readonly string[];
  readonly unready: readonly string[];
  /** All that the host has, so that the server can tell it from a copy. Older agents send none. */
  readonly addresses?: readonly string[] | undefined;
}
/** As many as a host has workloads. */
export const READY_MAX = 99;

/** A piece of configuration addressed by the SHA-256 (hex) of its body's UTF-8 bytes. */
export interface ConfigUnit {
  readonly hash: string;
  /** Canonical JSON of a UnitBody. */
  readonly body: string;
}

export type UnitBody =
  | { readonly is: "resource"; readonly resource: ResourceDocument }
  /** A service with the addresses the server allotted; derived from Workloads and ServiceEntries. */
  | { readonly is: "service"; readonly service: CatalogService }
  /** All endpoints of one service. */
  | {
      readonly is: "endpoints";
      readonly service: string;
      readonly endpoints: readonly CatalogEndpoint[];
    }
  | { readonly is: "mesh"; readonly mesh: MeshSettings }
  /** While a step of `meshctl adopt --apply` is pending. */
  | { readonly is: "step"; readonly step: PendingStep };

/** A resource that refuses more than it says, because parts of it cannot be enforced on a host. */
export interface FailClosedResource {
  /** `KIND NAMESPACE/NAME` */
  readonly document: string;
  /** Their paths; of many, the first. */
  readonly unknown: readonly string[];
}

export interface MeshSettings {
  readonly trustDomain: string;
  readonly rootNamespace: string;
  readonly outboundPolicy: "allow_any" | "registry_only";
  /** SPIFFE IDs of Workloads whose agents serve gateways. Absent: none. */
  readonly gateways?: readonly string[] | undefined;
  /** Absent: all hosts reach each other directly. */
  readonly networkGateways?: readonly NetworkGateway[] | undefined;
}

/** Where hosts of other networks reach those of one. */
export interface NetworkGateway {
  readonly network: string;
  /** The member that serves it. */
  readonly host: string;
  readonly address: string;
  readonly port: number;
  /** Services that it passes calls on to: `HOST` or `NAMESPACE/HOST`, with wildcards. */
  readonly services: readonly string[];
}

export interface CatalogService {
  readonly host: string;
  readonly name: string;
  readonly namespace: string;
  readonly vip4: string;
  readonly vip6: string;
  /** Only a source knows it: a bare name means a declared service of the host's namespaces first. */
  readonly isFound?: true;
  /** Its source is not the registry's Consul, so it gets `NAME.service.consul` only if no other service has that name. */
  readonly isForeign?: true;
  readonly ports: readonly {
    readonly port: number;
    readonly name: string;
    readonly protocol: string;
  }[];
}

/** Service port -> the port the app listens on. */
export interface EndpointPort {
  readonly port: number;
  readonly targetPort: number;
  /** Tells it from the TCP port of the same number. */
  readonly isUdp?: true;
}

export interface CatalogEndpoint {
  readonly address: string;
  readonly host: string;
  readonly workload: string;
  readonly namespace: string;
  readonly serviceAccount: string;
  readonly labels: { readonly [name: string]: string };
  readonly weight: number;
  readonly ports: readonly EndpointPort[];
  /** False for endpoints without an agent (WorkloadEntry): dialled in plaintext. */
  readonly hasAgent: boolean;
  /** Of the same host, which showed that they are its own. */
  readonly otherAddresses?: readonly string[];
  /** Of all these addresses and ports, those that another program of the host has (agent/base/net/listen-address.ts). */
  readonly taken?: readonly string[];
  /** The service by which its agent knows the port, where the list is another service's (one found in Consul); default: the list's. */
  readonly calledAs?: string;
}

/** The server signs the exact bytes of `payload`; anybody entitled may pass it on. */
export interface SignedManifest {
  /** JSON of a Manifest. */
  readonly payload: string;
  /** base64 ECDSA P-256 / SHA-256 (IEEE P1363) by the key of `certificates[0]`. */
  readonly signature: string;
  /** PEM chain; the leaf's SPIFFE ID must be serverIdentity(trustDomain). */
  readonly certificates: readonly string[];
}
export interface Manifest {
  readonly epoch: number;
  readonly version: number;
  /** Scope: an agent refuses a manifest made for another host. */
  readonly host: string;
  /** Hashes of all units, in the order they are to be read. */
  readonly units: readonly string[];
  readonly issuedAtMs: number;
}

export type AgentMessage =
  | {
      readonly type: "hello";
      readonly agentVersion: string;
      readonly host: string;
      /** What this agent can enforce: `APIVERSION/KIND`, `KIND.FIELD` and `KIND.FIELD=WORD` (policy/enforced-fields.ts). In one list,
       *  because a server of 0.1.0 refuses a hello with a field that it does not know. 0.1.0 names kinds only. */
      readonly runs: readonly string[];
      /** What it already has, so that a resume sends only what is missing. With SPEAKS_CHUNKS, `units` names chunks. */
      readonly epoch: number;
      readonly version: number;
      readonly units: readonly string[];
      /** What it understands beyond this, e.g. SPEAKS_GOSSIP: the server says nothing else to it. */
      readonly speaks?: readonly string[];
    }
  | { readonly type: "ack"; readonly epoch: number; readonly version: number }
  | {
      readonly type: "nack";
      readonly epoch: number;
      readonly version: number;
      readonly reasons: readonly string[];
    }
  /** Every few seconds while there is traffic; see edges.ts. */
  | EdgeReport
  /** Every second or so while a rollout has requests for both versions. */
  | RolloutReport
  | ReportReply
  | UpgradeReply
  | WatchReply
  | DecisionReply;

/** To a server's `decision`, whose `turn` it repeats: an answer, or one sentence why there is none. */
export interface DecisionReply {
  readonly type: "decision";
  readonly turn: number;
  readonly answer?: DecisionResponse | undefined;
  readonly error?: string | undefined;
}

export type ServerMessage =
  /** Units the agent lacks come first, in one or more `units` messages; the manifest makes them count. */
  | { readonly type: "units"; readonly units: readonly ConfigUnit[] }
  | { readonly type: "manifest"; readonly manifest: SignedManifest }
  /** Instead of those two, to agents that speak it; see deltas.ts. */
  | PacksMessage
  | DeltaMessage
  /** At any time, to agents that speak it; replaces what was said before. */
  | { readonly type: "gossip"; readonly gossip: GossipView }
  /** In place of `gossip`, to agents that speak it. */
  | ({ readonly type: "members" } & MemberChange)
  /** To agents that speak it, before the version that needs them. All that the host is to have, in one or more messages. */
  | {
      readonly type: "credentials";
      readonly credentials: readonly HostCredential[];
      /** All, in each message. */
      readonly challenges: readonly AcmeChallenge[];
      readonly isLast: boolean;
    }
  | ServerList
  /** To agents that speak it; see host-report.ts. */
  | { readonly type: "report"; readonly turn: number }
  /** To agents that speak it; see upgrades.ts. */
  | { readonly type: "upgrade"; readonly turn: number; readonly order: UpgradeOrder }
  /** To agents that speak it: a Watch of watches.ts or a Recall of recordings.ts, which the agent checks when it answers. */
  | { readonly type: "watch"; readonly turn: number; readonly watch: unknown }
  /** Why was that refused? To agents that speak it. */
  | { readonly type: "decision"; readonly turn: number; readonly id: string };

/** POST /v1/join, TLS verified against the CA that the token pins. */
export interface JoinRequest {
  /** The token's secret part; see JoinToken. */
  readonly secret: string;
  readonly host: string;
  /** PKCS#10, PEM, for hostIdentity(host). */
  readonly csr: string;
  /** By the host's clock; 403 `wrong_clock` if certificates would not be valid there. Earlier versions do not say it. */
  readonly wallMs?: number | undefined;
}
export interface JoinResponse {
  readonly host: string;
  readonly trustDomain: string;
  /** Leaf first, PEM. */
  readonly certificates: readonly string[];
  /** PEM roots. */
  readonly trustBundle: readonly string[];
}

/** POST /v1/certificates over the host's own mTLS: one CSR for each identity; the host identity may be among them. */
export interface CertificateRequest {
  readonly csrs: readonly string[];
  /** The host's own certificate also gets the DNS name METRICS_SERVER_NAME. Older servers ignore this. */
  readonly isForMetrics?: boolean | undefined;
}
/** Prometheus verifies DNS names and no SPIFFE IDs. RFC 6761 reserves `.invalid`, so no other server has this name. */
export const METRICS_SERVER_NAME = "ironmesh-agent.invalid";
export interface CertificateResponse {
  /** In the order asked. */
  readonly issued: readonly {
    readonly identity: string;
    readonly certificates: readonly string[];
  }[];
  readonly trustBundle: readonly string[];
}

/** GET /v1/self over the host's own mTLS: whom the server takes it for. */
export interface SelfResponse {
  readonly host: string;
  /** `NAMESPACE/ACCOUNT`, as its token granted. */
  readonly serviceAccounts: readonly string[];
  readonly serverVersion: string;
  /** The server's wall clock. */
  readonly wallMs: number;
}

/** GET /v1/membership over the host's own mTLS. An expired certificate is accepted here. */
export interface MembershipResponse {
  /** False: the server will never renew this certificate, so the machine has to join again. */
  readonly isMember: boolean;
  /** Present if `isMember` is false. */
  readonly reason?: string;
}

/** DELETE /v1/self over the host's own mTLS: it leaves, and the server forgets it. */
export interface LeaveResponse {
  readonly host: string;
}

/** Error body of every HTTP answer that is not 2xx. */
export interface ApiError {
  readonly error: {
    /** Stable word, e.g. `token_used`, `identity_not_granted`, `invalid_resource`. */
    readonly code: string;
    readonly message: string;
    /** What to do next. */
    readonly next?: string;
    readonly problems?: readonly import("../../base/result.ts").Problem[];
  };
}

/** What `meshctl token create` prints: `im1.` + base64url JSON of this. The secret is stored only as SHA-256. */
export interface JoinToken {
  /** https URLs of the config servers that ran when the token was made. */
  readonly servers: readonly string[];
  /** SHA-256, hex, of the root certificate's DER. */
  readonly caSha256: string;
  /** The host's name, or the name pattern of a group token (see isNamePattern). */
  readonly host: string;
  /** Service accounts this host may hold, as `NAMESPACE/ACCOUNT`. */
  readonly serviceAccounts: readonly string[];
  readonly expiresAtMs: number;
  readonly secret: string;
}

/** WebSocket close code for a session whose host is no member, or no longer one. */
export const NOT_ENTITLED_CLOSE_CODE = 4403;
/** In the agent's state directory: `joinedAtMs` of the membership that the server ended during a session. Absence never ends one that
 *  way, so the first-boot unit takes the file for an operator's decision and does not join again. */
export const EXPELLED_FILE = "expelled";
