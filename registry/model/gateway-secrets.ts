// Computes which hosts need which secrets. A host needs one if it serves a Gateway, or uses a
// DestinationRule, that references it. No other host ever receives it.
import type { DestinationRuleSpec } from "#agent/api/networking/destination-rule.ts";
import type { GatewayServerSpec } from "#agent/api/networking/gateway.ts";
import { readWorkload } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { spiffeIdOf } from "#agent/api/schema/spiffe.ts";
import { caCredentialOf } from "#agent/base/net/tls-settings.ts";
import { isExportedTo } from "#agent/policy/match/exported.ts";
import type { Labels } from "#agent/policy/match/labels.ts";
import { labelsMatch } from "#agent/policy/match/labels.ts";
import type { MeshState, SealedSecret } from "#registry/store/store.ts";
import { normalizedGateways } from "./gateways.ts";
import { withSelectedHosts } from "./selected-hosts.ts";

const CREDENTIAL = "credential/";
/** The name of a credential among the server's secrets. */
export const secretOf = (credential: string): string => `${CREDENTIAL}${credential}`;
/** The secret name of a credential's ACME order. */
export const orderOf = (credential: string): string => `order/${credential}`;
/**
 * The secret name of an HTTP-01 challenge response, which the hosts that need the credential serve.
 */
export const challengeOf = (credential: string, token: string): string =>
  `challenge/${credential}/${token}`;
export const orderedCredentialOf = (secret: string): string | undefined =>
  /^order\/(.+)$/.exec(secret)?.[1];
export const tokenOf = (secret: string): string | undefined =>
  /^challenge\/[^/]+\/(.+)$/.exec(secret)?.[1];
export const credentialOf = (secret: string): string | undefined =>
  secret.startsWith(CREDENTIAL) ? secret.slice(CREDENTIAL.length) : undefined;

/** The names of the stored and the ordered credentials. A name may occur twice. */
export const listCredentials = (secrets: readonly SealedSecret[]): string[] =>
  secrets.flatMap(({ name }) => /^(?:credential|order)\/(.+)$/.exec(name)?.[1] ?? []);

/**
 * The part of a credential that a host needs. Only hosts that present the certificate get its key.
 */
export type CredentialPart = "all" | "authorities";
/** By the credential's name. */
export type NeededCredentials = ReadonlyMap<string, CredentialPart>;
export interface NeededSecret {
  readonly secret: SealedSecret;
  readonly part: CredentialPart;
  /** The host also gets the client secret, and the cookie key of this OIDCAuthentication. */
  readonly oidcPolicy?: string;
}
type Need = readonly [name: string, part: CredentialPart];

/**
 * The credentials that each host needs. A host whose grant lacks the Workload's account gets none
 * for it.
 */
export function credentialsByHost({
  resources,
  hosts,
}: Pick<MeshState, "resources" | "hosts">): ReadonlyMap<string, NeededCredentials> {
  const found = new Map<string, Map<string, CredentialPart>>();
  const gateways = normalizedGateways(resources).flatMap(({ servers, forBackends, isFor }) => {
    const { certificates, authorities } = forBackends;
    const credentials = [
      ...servers.flatMap(credentialsOf),
      ...asCertificates(certificates),
      ...asTrustedCas(authorities),
    ];
    return credentials.length === 0 ? [] : { credentials, isFor };
  });
  const rules = resources.flatMap(({ document }) => callingCredentials(document));
  if (gateways.length === 0 && rules.length === 0) return found;
  const grants = new Map(hosts.map(({ name, serviceAccounts }) => [name, serviceAccounts]));
  for (const { document } of withSelectedHosts({ resources, hosts }).resources) {
    if (document.kind !== "Workload") continue;
    const { hosts: names, process, serviceAccount } = readWorkload(document);
    const { labels = {}, namespace, name } = document.metadata;
    const isGateway = process?.agent === true;
    const needed = [...(isGateway ? gateways : []), ...rules].flatMap(({ isFor, credentials }) =>
      isFor({ labels, namespace, name, isGateway }) ? credentials : [],
    );
    if (needed.length === 0) continue;
    for (const host of names)
      if (grants.get(host)?.includes(`${namespace}/${serviceAccount}`))
        found.set(host, joined([...(found.get(host) ?? []), ...needed]));
  }
  return found;
}

function joined(needs: readonly Need[]): Map<string, CredentialPart> {
  const whole = needs.filter(([, part]) => part === "all");
  return new Map([...needs, ...whole]);
}

const asCertificates = (names: readonly string[]): Need[] => names.map((name) => [name, "all"]);
const asTrustedCas = (names: readonly string[]): Need[] =>
  names.flatMap((name) => [
    [name, "authorities"],
    [caCredentialOf(name), "authorities"],
  ]);

interface Calling {
  readonly credentials: readonly Need[];
  readonly isFor: (caller: {
    readonly labels: Labels;
    readonly namespace: string;
    readonly isGateway: boolean;
  }) => boolean;
}

/**
 * As in Istio, a DestinationRule with a workloadSelector gives its credentials to the selected
 * clients. Any other gives them only to gateways.
 */
function callingCredentials(document: ResourceDocument): readonly Calling[] {
  if (document.kind !== "DestinationRule") return [];
  const { exportTo, workloadSelector } = document.spec as DestinationRuleSpec;
  const credentials = clientTlsSettings(document).flatMap(({ mode, credentialName }) => {
    const own = credentialName === undefined ? [] : [credentialName];
    return [...asTrustedCas(own), ...(mode === "MUTUAL" ? asCertificates(own) : [])];
  });
  if (credentials.length === 0) return [];
  const { namespace: own } = document.metadata;
  const isFor: Calling["isFor"] = ({ labels, namespace, isGateway }) =>
    workloadSelector === undefined
      ? isGateway && isExportedTo(namespace, own, exportTo)
      : namespace === own && labelsMatch(workloadSelector.matchLabels ?? {}, labels);
  return [{ credentials, isFor }];
}

/** The `tls` of each traffic policy in a DestinationRule. */
export function clientTlsSettings(document: ResourceDocument) {
  const { trafficPolicy, subsets = [] } = document.spec as DestinationRuleSpec;
  return [trafficPolicy, ...subsets.map((subset) => subset.trafficPolicy)]
    .flatMap((policy) => [policy, ...(policy?.portLevelSettings ?? [])])
    .flatMap((settings) => settings?.tls ?? []);
}

/** SPIFFE IDs of Workloads whose agents serve gateways. */
export function gatewayIdentities(
  { resources }: Pick<MeshState, "resources">,
  trustDomain: string,
): string[] {
  const found = resources.flatMap(({ document }) => {
    if (document.kind !== "Workload") return [];
    const { process, serviceAccount } = readWorkload(document);
    const { namespace } = document.metadata;
    return process?.agent === true ? spiffeIdOf({ trustDomain, namespace, serviceAccount }) : [];
  });
  return [...new Set(found)].sort();
}

/** The host names of the Gateway servers that reference the credential. */
export function gatewayHostsOf(credential: string, resources: MeshState["resources"]): string[] {
  const hosts = normalizedGateways(resources)
    .flatMap(({ servers }) => servers)
    .flatMap(({ tls = {}, hosts: named }) =>
      [tls.credentialName, ...(tls.credentialNames ?? [])].includes(credential) ? named : [],
    );
  return [...new Set(hosts.map((host) => host.slice(host.indexOf("/") + 1).toLowerCase()))].sort();
}

function credentialsOf({ tls = {} }: GatewayServerSpec): Need[] {
  const { credentialName: name, credentialNames = [], caCertCredentialName: caName } = tls;
  const { caCertCredentialNames = [] } = tls;
  const isMutual = tls.mode === "MUTUAL" || tls.mode === "OPTIONAL_MUTUAL";
  const own = name === undefined ? [] : [name];
  return [
    ...asCertificates([...credentialNames, ...own]),
    ...asTrustedCas([...caCertCredentialNames, ...(caName === undefined ? [] : [caName])]),
    ...(isMutual ? asTrustedCas(own) : []),
  ];
}
