// The protocol by which a host joins without a token (docs/design/trust.md). The requests' schemas
// are in agent/api/messages/attestation.ts.
//
//   challenge --> evidence of the machine, bound to it --> ticket --> CSR --> certificate

/**
 * In the order in which a host tries them. Any local user can get a cloud's evidence, so root must
 * use that first: it would otherwise stay free for a second join.
 */
export const JOIN_METHODS = [
  "aws",
  "aws-web-identity",
  "gcp",
  "oidc",
  "tpm",
  "x509",
  "ssh",
] as const;
export type JoinMethod = (typeof JOIN_METHODS)[number];

/** What `meshctl join` needs instead of a token. None of it is secret. */
export interface AttestationOptions {
  readonly servers: readonly string[];
  readonly caSha256: string;
  /** Absent: each method for which the mesh has a rule. */
  readonly method?: JoinMethod | undefined;
  readonly rule?: string | undefined;
  /** Paths. */
  readonly certificate?: string | undefined;
  readonly key?: string | undefined;
  readonly idTokenFile?: string | undefined;
  readonly idTokenCommand?: string | undefined;
}

export const CHALLENGE_PATH = "/v1/join/challenge";
export const EVIDENCE_PATH = "/v1/join/evidence";
export const TICKET_PATH = "/v1/join/ticket";

export interface ChallengeResponse {
  /** Opaque. Every server of the mesh accepts it, for one join. */
  readonly challenge: string;
  /** The methods for which the mesh has a rule. */
  readonly methods: readonly string[];
  /** Where the server sends a signed call. Only with the method `aws`. */
  readonly sts?: StsEndpoint | undefined;
  /** TPM2B_ID_OBJECT and TPM2B_ENCRYPTED_SECRET in base64. Only if the request named a TPM. */
  readonly credential?: string | undefined;
}

export interface EvidenceResponse {
  /** Opaque. It admits one host, and only with the key that the evidence is bound to. */
  readonly ticket: string;
  /** The rule's pattern of host names. */
  readonly names: string;
  /** The name under which this machine last joined. */
  readonly previous?: string | undefined;
}

export interface StsEndpoint {
  readonly url: string;
  readonly region: string;
}

/** Also the namespace of an SSH signature. */
export const BINDING_PREFIX = "ironmesh-join";

/**
 * The text that every kind of evidence must cover: as an audience, a signed header or a signed
 * message. `caSha256` is the root under which the host verified the server, so another mesh's
 * server cannot pass the evidence on.
 */
export const bindingOf = (
  parts: { readonly caSha256: string; readonly challenge: string; readonly publicKey: string },
  sha256Hex: (text: string) => string,
): string =>
  `${BINDING_PREFIX}:${sha256Hex(JSON.stringify([parts.caSha256, parts.challenge, parts.publicKey]))}`;

export const STS_BINDING_HEADER = "x-ironmesh-join";
export const STS_CONTENT_TYPE = "application/x-www-form-urlencoded; charset=utf-8";
export const GET_CALLER_IDENTITY = "Action=GetCallerIdentity&Version=2011-06-15";

/** Obeys the endpoint variables of AWS' SDKs. */
export function stsEndpointOf(
  region: string,
  env: { readonly [name: string]: string | undefined },
): StsEndpoint {
  const domain = region.startsWith("cn-") ? "amazonaws.com.cn" : "amazonaws.com";
  const url = env["AWS_ENDPOINT_URL_STS"] || env["AWS_ENDPOINT_URL"];
  return { url: url || `https://sts.${region}.${domain}/`, region };
}

/** The text of an element that occurs exactly once in a response of STS. Entities are not decoded. */
export function stsField(xml: string, name: string): string | undefined {
  const found = [...xml.matchAll(new RegExp(`<${name}>([^<]*)</${name}>`, "g"))];
  return found.length === 1 ? found[0]?.[1] : undefined;
}
