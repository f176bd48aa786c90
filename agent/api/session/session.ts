// The protocol between an agent and the config server: JSON over one mTLS WebSocket, and HTTPS for
// joining and certificate renewal. The server sends source resources and each agent compiles them,
// so their builds can differ. This file sets all size limits.

import type { IstioPeer } from "#agent/api/operator/discovered.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { PartnerGateway } from "#agent/api/security/federation.ts";
import type { PendingUnit } from "#agent/api/staging/stage-report.ts";
import type { TaskHost } from "#agent/contracts/hosts/task-host.ts";
import type { Query } from "#agent/contracts/mesh/pending-queries.ts";
import type { AcmeChallenge, HostCredential } from "./credentials.ts";
import type { DeltaMessage, PacksMessage } from "./deltas.ts";
import type { MemberChange } from "./gossip.ts";
import type { RevocationsMessage } from "./revocations.ts";
import type { ServerList } from "./server-list.ts";
import type { TrustUpdate } from "./trust.ts";

export const SERVER_PORT = 15010;
export const UNIT_BYTES_MAX = 1_048_576;
/**
 * The feature that names this version of the protocol. The server closes a session whose hello
 * lacks it.
 */
export const SESSION_PROTOCOL = "session/1";
/** The feature of an agent that reads the message `welcome`. */
export const WELCOME_FEATURE = "welcome";
export const MESSAGE_BYTES_MAX = 8_388_608;
/**
 * WebSocket close code (RFC 6455 7.4.2) for a clone, a second machine that presents a host's
 * certificate. Sent with cloneReason().
 */
export const CLONE_CLOSE_CODE = 4410;
/** The close reason is a field for the agent to parse. `first` is the original's address. */
export const cloneReason = (first: string): string => `clone_of=${first}`;
export const originalInCloneReason = (reason: string): string | undefined =>
  /^clone_of=([0-9a-fA-F.:]{2,45})$/.exec(reason)?.[1];

/**
 * Header of the request that opens a session: the machine's addresses, separated by commas. They
 * only prevent false moves. A host that connects from another of its addresses (IPv4 then IPv6,
 * another server) keeps its address.
 */
export const ADDRESSES_HEADER = "ironmesh-addresses";
export const ADDRESSES_MAX = 32;
/**
 * A random id of the agent's process, on its session and its requests. It links a report to a
 * session where NAT hides the addresses. A clone of the machine's memory has the same id.
 */
export const PROCESS_HEADER = "ironmesh-process";
/** Maximum number of port conflicts that one host reports. */
export const PORT_CONFLICTS_MAX = 256;

/** A host has proven that it receives an address's packets. */
export interface AddressClaim {
  readonly address: string;
  /** The positions of the host's first and latest proof, among all hosts' proofs of this address. */
  readonly firstProof: number;
  readonly lastProof: number;
  /** False once the host has reported that the address is gone. */
  readonly isHeld: boolean;
}

export interface AddressesResponse {
  /** The host's addresses as now registered. */
  readonly addresses: readonly string[];
}

/** A piece of configuration addressed by the SHA-256 (hex) of its body's UTF-8 bytes. */
export interface ConfigUnit {
  readonly hash: string;
  /** Canonical JSON of a UnitBody. */
  readonly body: string;
}

export type UnitBody =
  | { readonly is: "resource"; readonly resource: ResourceDocument }
  /**
   * A service with the virtual IPs that the server allocated. Derived from Workloads and
   * ServiceEntries.
   */
  | { readonly is: "service"; readonly service: CatalogService }
  /** Endpoints of one service. A large service of Kubernetes has several such units. */
  | {
      readonly is: "endpoints";
      readonly service: string;
      readonly endpoints: readonly CatalogEndpoint[];
    }
  | { readonly is: "mesh"; readonly mesh: MeshSettings }
  | { readonly is: "released"; readonly released: readonly ReleasedAddress[] }
  /** The drains of this host; see drain.ts. */
  | { readonly is: "drain"; readonly drained: readonly string[] }
  | { readonly is: "tasks"; readonly taskHost: TaskHost }
  /** While changes are pending. `units` holds the hashes of the units that they add on this host. */
  | {
      readonly is: "step";
      readonly steps: readonly PendingUnit[];
      readonly units: readonly string[];
    }
  /** A unit that a pending change replaces or removes. It has no effect until an undo. */
  | { readonly is: "fallback"; readonly unit: UnitBody };

/** Bodies are canonical JSON, so these prefixes identify a unit without parsing it. */
export const STEP_PREFIX = '{"is":"step"';
export const FALLBACK_PREFIX = '{"is":"fallback","unit":';

/**
 * A resource that runs in a stricter, fail-closed form, because a host cannot enforce parts of it.
 */
export interface FailClosedResource {
  /** `KIND NAMESPACE/NAME` */
  readonly document: string;
  /** Paths of the unsupported fields. Only the first ones if there are many. */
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
  /** Absent: hosts dial all partners themselves. */
  readonly partnerGateways?: readonly PartnerGateway[] | undefined;
  /** Absent: no Workload has `dynamicPorts`. */
  readonly dynamicEndpoints?: readonly DynamicEndpoint[] | undefined;
}

/** Each address costs every host one firewall rule, and all must fit into one config unit. */
export const DYNAMIC_ADDRESSES_MAX = 2_000;

/** A Workload with `dynamicPorts`, at one address of one of its hosts. */
export interface DynamicEndpoint {
  readonly workload: string;
  readonly namespace: string;
  readonly serviceAccount: string;
  /** As the Workload writes them. */
  readonly ports: string;
  readonly address: string;
  readonly network?: string;
}

/** The gateway through which other networks reach the hosts of one network. */
export interface NetworkGateway {
  readonly network: string;
  /** The host that serves the gateway. */
  readonly host: string;
  readonly address: string;
  readonly port: number;
  /** Services that it forwards to: `HOST` or `NAMESPACE/HOST`, with wildcards. */
  readonly services: readonly string[];
  /** Clients use it only for services that no other gateway exposes. */
  readonly isDrained?: true;
}

export interface CatalogService {
  readonly host: string;
  readonly name: string;
  readonly namespace: string;
  readonly vip4: string;
  readonly vip6: string;
  /**
   * The service was discovered, not declared. A bare name resolves to a declared service in the
   * host's namespaces first.
   */
  readonly isDiscovered?: true;
  /** Its source is not the registry's Consul, so it gets `NAME.service.consul` only if no other service has that name. */
  readonly isForeign?: true;
  /** It has no virtual IP. Its names resolve to the addresses of its endpoints. */
  readonly isHeadless?: true;
  /** The addresses of a Kubernetes Service in an Istio mesh, which agents capture too. */
  readonly clusterIps?: readonly string[];
  /** Addresses of drained hosts, as its ServiceEntry or WorkloadEntries write them. */
  readonly drainedAddresses?: readonly string[];
  readonly ports: readonly {
    readonly port: number;
    readonly name: string;
    readonly protocol: string;
  }[];
}

/**
 * The virtual IPs of a host that no ServiceEntry declares any more. They pass traffic through to the
 * name's real addresses, because a program may never resolve the name again.
 */
export interface ReleasedAddress extends Pick<CatalogService, "host" | "vip4" | "vip6"> {
  /** The mesh may have encrypted the traffic to these ports, so they are closed. */
  readonly encryptedPorts: readonly number[];
}

/** Service port -> the port the app listens on. */
export interface EndpointPort {
  readonly port: number;
  readonly targetPort: number;
  /** Distinguishes it from the TCP port with the same number. */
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
  /** False for endpoints without an agent (WorkloadEntry). */
  readonly hasAgent: boolean;
  readonly istio?: IstioPeer;
  /** A pod's own label below the name of its headless service. */
  readonly hostname?: string;
  /** Load balancing skips it. Calls to its addresses still reach it, with mTLS. */
  readonly isUnready?: true;
  /** Only its probe decides its readiness, so its host may report that to clients directly. */
  readonly isProbed?: true | undefined;
  /** The service whose own probe decides its readiness. Absent: the workload's probe, if any. */
  readonly probedService?: string | undefined;
  /**
   * Set by `closeConnectionsWhenUnready`. Its load-balanced connections close when its probe fails,
   * or when its host has been down for this long.
   */
  readonly closeAfterDownMs?: number | undefined;
  /** It is unready only because of a drain. */
  readonly isDrained?: true;
  /** Further addresses that the host has or had. */
  readonly otherAddresses?: readonly string[];
  /**
   * Port conflicts: those of these addresses and ports that another program or host has
   * (agent/base/net/listen-address.ts).
   */
  readonly portConflicts?: readonly string[];
  /**
   * The service under which the endpoint's agent serves the port, if this list belongs to another
   * service (one found in Consul). Default: the list's service.
   */
  readonly calledAs?: string;
}

/** The server signs the exact bytes of `payload`. */
export interface SignedManifest {
  /** JSON of a SignedBatch on the wire, and of a Manifest on the agent's disk. */
  readonly payload: string;
  /** base64 ECDSA P-256 / SHA-256 (IEEE P1363) by the key of `certificates[0]`. */
  readonly signature: string;
  /** PEM chain; the leaf's SPIFFE ID must be serverIdentity(trustDomain). */
  readonly certificates: readonly string[];
}
export interface Manifest {
  readonly epoch: number;
  readonly version: number;
  /** An agent rejects a manifest made for another host. */
  readonly host: string;
  /** Hashes of all units, in the order they are to be read. */
  readonly units: readonly string[];
  readonly issuedAtMs: number;
  /** Proves to a server that this version existed, so that it notices a restored store. */
  readonly receipt?: string | undefined;
}

export const STORAGE_PROBLEM_CHARS_MAX = 400;

export type ServerMessage =
  /** The reply to the hello, so that a newer agent can adapt. A server of 0.1.0 sends none. */
  | { readonly type: "welcome"; readonly serverVersion: string }
  /** Missing units are sent first. The delta then activates them. See deltas.ts. */
  | PacksMessage
  | DeltaMessage
  /** Sent at any time. See gossip.ts. */
  | ({ readonly type: "members" } & MemberChange)
  /**
   * The host's complete set of credentials, in one or more messages. Sent before the version that
   * needs them.
   */
  | {
      readonly type: "credentials";
      readonly credentials: readonly HostCredential[];
      /** Every message carries all challenges. */
      readonly challenges: readonly AcmeChallenge[];
      readonly isLast: boolean;
    }
  | ServerList
  | TrustUpdate
  | RevocationsMessage
  /** See agent/api/messages/queries.ts. */
  | Query;

export interface JoinResponse {
  readonly host: string;
  readonly trustDomain: string;
  /** Leaf first, PEM. */
  readonly certificates: readonly string[];
  /** PEM roots. */
  readonly trustBundle: readonly string[];
}

/** Prometheus verifies DNS names and no SPIFFE IDs. RFC 6761 reserves `.invalid`, so no other server has this name. */
export const METRICS_SERVER_NAME = "ironmesh-agent.invalid";
export interface CertificateResponse {
  /** In request order. */
  readonly issued: readonly {
    readonly identity: string;
    readonly certificates: readonly string[];
  }[];
  readonly trust: TrustUpdate;
}

/**
 * GET /v1/self over the host's own mTLS: the host's identity and grants as the server sees them.
 */
export interface SelfResponse {
  readonly host: string;
  /** `NAMESPACE/ACCOUNT`, as its token granted. */
  readonly serviceAccounts: readonly string[];
  readonly serverVersion: string;
  /** The server's wall clock. */
  readonly wallMs: number;
  /** Absent: none. */
  readonly caWarnings?: readonly CaWarning[];
  /** Set if other hosts cannot reach this host's mesh port. */
  readonly unreachable?: { readonly message: string; readonly hint: string } | undefined;
}

/** A CA certificate of the responding server expires soon. `hint` is the next action. */
export interface CaWarning {
  readonly message: string;
  readonly hint: string;
}

/** GET /v1/membership over the host's own mTLS. An expired certificate is accepted here. */
export interface MembershipResponse {
  /** False: the server will never renew this certificate, so the machine has to join again. */
  readonly isMember: boolean;
  /** Present if `isMember` is false. */
  readonly reason?: string;
}

/** DELETE /v1/self over the host's own mTLS: the host leaves, and the server deletes its record. */
export interface LeaveResponse {
  readonly host: string;
}

/** Body of every HTTP response that is not 2xx. */
export interface ApiError {
  readonly error: {
    /** Stable error code, such as `token_used`, `identity_not_granted` or `invalid_resource`. */
    readonly code: string;
    readonly message: string;
    /** The suggested next action. */
    readonly hint?: string;
    readonly problems?: readonly import("#agent/base/result.ts").Problem[];
  };
}

/**
 * The content of a join token. `meshctl host token create` prints it as `im1.` + base64url JSON. The
 * server stores only the secret's SHA-256.
 */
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

/** WebSocket close code for a session whose host is not a member, or no longer one. */
export const NOT_ENTITLED_CLOSE_CODE = 4403;
/**
 * File in the agent's state directory. It holds `joinedAtMs` of a membership that the server ended
 * during a session. Removal for absence never happens during a session, so the first-boot unit
 * treats the file as an operator's decision and does not rejoin.
 */
export const REMOVED_FILE = "removed";

/** The WebSocket on which agents request tokens (agent/quota/messages.ts). */
export const QUOTA_PATH = "/v1/quota-session";

/** The capability of an agent that redirects all outbound TCP (`--mode all`). */
export const REDIRECTS_ALL = "redirect@all";
