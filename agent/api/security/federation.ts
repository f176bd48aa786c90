// What the config servers know of a partner, and the names of its services
// (docs/design/federation.md). No schema is loaded here.
import { hostTag } from "#agent/api/session/decisions.ts";
import type { GatewayAddress } from "#agent/base/net/net.ts";

export const PARTNER_ROOTS_MAX = 16;
export const EXPORTS_MAX = 200;

/** The status of a TrustDomain, which the servers write. */
export interface TrustDomainStatus {
  /** Distinguishes this connection from those of other meshes, in server names. */
  readonly id: string;
  /** The roots of the partner's latest bundle, in PEM. */
  readonly roots: readonly string[];
  /** Wall time of their latest change. */
  readonly rootsSinceMs: number;
  /** Absent: the partner has never listed its exports. */
  readonly imported?: PartnerExports | undefined;
}

/** The response of EXPORTS_PATH. */
export interface PartnerExports {
  /** The epoch and version of the exporting mesh. */
  readonly position: readonly [epoch: number, version: number];
  /** Hex SHA-256 of the client's roots that the exporting mesh's hosts have had time to receive. */
  readonly trustedRoots: readonly string[];
  readonly services: readonly PartnerService[];
}

export interface PartnerService {
  readonly name: string;
  readonly namespace: string;
  readonly ports: readonly {
    readonly port: number;
    readonly name: string;
    readonly protocol: string;
  }[];
  /** Only the ready ones. */
  readonly endpoints: readonly PartnerEndpoint[];
}

export interface PartnerEndpoint {
  readonly workload: string;
  readonly serviceAccount: string;
  /** See partnerLabel(). */
  readonly host: string;
  /** The host's mesh port, or its gateways. */
  readonly addresses: readonly GatewayAddress[];
  readonly weight: number;
  /** Only `app` and `version`. */
  readonly labels: { readonly [name: string]: string };
  readonly ports: readonly { readonly port: number; readonly targetPort: number }[];
}

/** A gateway that carries the traffic with partners, at the address for the mesh's own hosts. */
export interface PartnerGateway extends GatewayAddress {
  readonly network?: string | undefined;
  /** The `hosts` of its server. */
  readonly services: readonly string[];
  readonly isDrained?: true;
}

/** A partner's config server requests it, with its own certificate. */
export const EXPORTS_PATH = "/federation/v1/exports";

/** No namespace's wildcard covers this suffix, so no writer's rule can capture these names. */
const SUFFIX = ".partner";

/** `NAME.NAMESPACE.PARTNER.partner` */
export const importedHost = (
  { name, namespace }: Pick<PartnerService, "name" | "namespace">,
  partner: string,
): string => `${name}.${namespace}.${partner}${SUFFIX}`;

/** The partner's name, or undefined if the host is not the name of an imported service. */
export const partnerOfHost = (host: string): string | undefined =>
  host.endsWith(SUFFIX) ? host.slice(0, -SUFFIX.length).split(".").slice(2).join(".") : undefined;

/** True for a canonical host that only agents resolve, and that they reach with mTLS. */
export const isMeshOrImported = (host: string): boolean =>
  host.endsWith(".mesh") || Boolean(partnerOfHost(host));

/** True for a pattern in the `hosts` of a Gateway that stands for traffic with partners. */
export const isPartnerPattern = (pattern: string): boolean => pattern.endsWith(SUFFIX);

/** True if a Gateway's `hosts` have `*.partner` or `*.NAME.partner`. */
export const carriesPartner = (hosts: readonly string[], partner: string): boolean =>
  hosts.some((text) => [`*${SUFFIX}`, `*.${partner}${SUFFIX}`].includes(text.replace(/^.*\//, "")));

/**
 * Takes the host's place in the server names of one partner's exports. It tells the host whose roots
 * apply, hides the host's name, and differs from every label of the partner's own mesh.
 */
export const partnerLabel = (id: string, host: string): string =>
  `p--${id}-${hostTag(`${id} ${host}`)}`;
export const PARTNER_LABEL = /^p--[0-9a-f]{12}-[a-z0-9]{6}$/;
