// Resolves the names in an explain query (workload, service, host or SPIFFE ID) to clients and
// targets.

import { parseSpiffeId, spiffeIdOf } from "#agent/api/schema/spiffe.ts";
import { suggest } from "#agent/api/schema/suggest.ts";
import { namespaceOfIdentity } from "#agent/api/security/trusted-namespaces.ts";
import { GROUP_PREFIX, isUserPrincipal } from "#agent/api/security/user-principals.ts";
import type { ExplainError } from "#agent/api/session/explain.ts";
import { formatList } from "#agent/base/format/list-format.ts";
import type { GatewayAddress } from "#agent/base/net/net.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { foreignDomainOf, principalOf } from "#agent/policy/authz/identity-parts.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";

export interface KnownWorkload {
  readonly name: string;
  readonly namespace: string;
  readonly identity: string;
  /** The hosts that it is known to run on. */
  readonly hosts: readonly string[];
}
export interface KnownService {
  readonly host: string;
  readonly name: string;
  readonly namespace: string;
  /** As in CatalogService. */
  readonly isForeign?: true | undefined;
}
export interface KnownHost {
  readonly name: string;
  readonly identity: string;
  readonly address: string | undefined;
}

/** A workload as its host's agent compiles it. */
export interface CompiledWorkload {
  readonly pathNormalization?: Snapshot["pathNormalization"];
  readonly workload: LocalWorkload;
  readonly gateways?: Snapshot["gateways"];
  /** The ports' `services` index this list. */
  readonly services: readonly { readonly host: string }[];
}

/** The SPIFFE IDs of the Istio pods behind a service. */
export interface PodIdentities {
  readonly backends: readonly string[];
  /** Those of the service's waypoint, or else of its backends. */
  readonly dialled: readonly string[];
}

export interface KnownPartner {
  readonly name: string;
  /** False for a SPIFFE trust domain whose apps send mTLS themselves. */
  readonly hasAgents: boolean;
}

export interface ImportedService {
  readonly host: string;
  readonly partner: string;
  readonly ports: readonly number[];
  /** `addresses` are those that the client's agent dials. */
  readonly endpoints: readonly {
    readonly identity: string;
    readonly addresses: readonly GatewayAddress[];
  }[];
}

/** A view of the mesh. The config server has all of it, and an agent has its own part. */
export interface Directory {
  readonly epoch: number;
  readonly version: number;
  readonly trustDomain: string;
  readonly workloads: readonly KnownWorkload[];
  readonly services: readonly KnownService[];
  readonly hosts: readonly KnownHost[];
  /** As in the snapshot. */
  readonly trustedNamespaces?: readonly string[] | undefined;
  /** Absent: none. */
  readonly partners?: readonly KnownPartner[] | undefined;
  /** Undefined unless a partner exports the service. `from` is the client's host. */
  imported?(service: string, from: string | undefined): ImportedService | undefined;
  /** Only a view of the whole mesh has it. `service` is the canonical host. */
  podsBehind?(service: string): PodIdentities;
  /** The groups of a user's latest login. Absent, or undefined: they are unknown. */
  groupsOf?(identity: string): readonly string[] | undefined;
  /** As in Caller. */
  readonly wallMs?: (() => number) | undefined;
  /** The workloads behind a service, as `NAMESPACE/NAME`. `service` is the canonical host. */
  backing(service: string): ReadonlySet<string>;
  /** The gateways through which one host reaches another. Empty: it is reached directly. */
  gatewaysBetween(from: string, to: string): readonly GatewayAddress[];
  /** Returns undefined if the workload's policies are not available. */
  compiled(host: string, workload: KnownWorkload): CompiledWorkload | undefined;
}

export interface KnownCaller {
  /** Undefined: the client is not authenticated. */
  readonly identity: string | undefined;
  readonly address: string | undefined;
  /** The client's host. Undefined if unknown. */
  readonly host?: string | undefined;
  /** Undefined if the query names no workload. Of several with one identity, the first. */
  readonly workload?: KnownWorkload;
  /** A cluster issues the identity, and the client has no agent. */
  readonly isPod?: boolean;
  readonly groups?: readonly string[] | undefined;
  readonly note?: string;
}

export type KnownTarget = {
  /** The service that the query named. Undefined: it named the workloads directly. */
  readonly service: KnownService | undefined;
  readonly workloads: readonly KnownWorkload[];
  readonly pods?: PodIdentities | undefined;
};

const fullName = ({ namespace, name }: { namespace: string; name: string }): string =>
  `${namespace}/${name}`;

/** The query value for an unauthenticated client. */
export const PLAINTEXT = "plaintext";

export function findCaller(directory: Directory, text: string): Result<KnownCaller, ExplainError> {
  if (text === PLAINTEXT) return ok({ identity: undefined, address: undefined });
  if (isUserPrincipal(text)) return ok(userCaller(directory, text));
  const spelled = identityIn(text);
  if (spelled !== undefined) return ofIdentity(directory, spelled);
  const workloads = directory.workloads.filter((one) => isNamed(one, text));
  if (workloads.length > 0) return oneIdentity(directory, text, workloads);
  const services = directory.services.filter((one) => isService(one, text));
  const behind = services.flatMap(({ host }) => workloadsBehind(directory, host));
  if (behind.length > 0) return oneIdentity(directory, text, behind);
  const ofAccount = directory.workloads.filter(({ identity, namespace }) => {
    const account = accountOf(identity);
    return account === text || `${namespace}/${account}` === text;
  });
  if (ofAccount.length > 0) return oneIdentity(directory, text, ofAccount);
  const host = directory.hosts.find(({ name }) => name === text);
  if (host !== undefined) return ok({ identity: host.identity, address: host.address, host: text });
  const pods = podsNamed(directory, text, services);
  if (pods.length > 1) return err(ambiguous(text, pods));
  if (pods[0] !== undefined) return ok(podCaller(pods[0]));
  const foreign = foreignIdentityIn(text, directory);
  if (foreign !== undefined) return ofIdentity(directory, foreign);
  return err(
    unknown(
      directory,
      text,
      "--from takes a workload, a service, a SPIFFE ID, PARTNER/PATH, a trusted pod's NAMESPACE/ACCOUNT, a host, user:NAME, group:NAME, or `plaintext`",
      [...directory.hosts.map(({ name }) => name), PLAINTEXT],
    ),
  );
}

export function findTarget(directory: Directory, text: string): Result<KnownTarget, ExplainError> {
  const services = directory.services.filter((one) => isService(one, text));
  const [service, ...others] = services;
  if (service !== undefined && others.length > 0)
    return err(ambiguous(text, services.map(fullName)));
  if (service !== undefined)
    return ok({
      service,
      workloads: workloadsBehind(directory, service.host),
      pods: directory.podsBehind?.(service.host),
    });
  const spelled = identityIn(text);
  const workloads = directory.workloads.filter((one) =>
    spelled === undefined ? isNamed(one, text) : one.identity === spelled,
  );
  const names = [...new Set(workloads.map(fullName))];
  if (names.length > 1 && spelled === undefined) return err(ambiguous(text, names));
  if (workloads.length > 0) return ok({ service: undefined, workloads });
  const backends = podsNamed(directory, text, []);
  if (backends.length > 0)
    return ok({ service: undefined, workloads, pods: { backends, dialled: backends } });
  const error = unknown(directory, text, "--to takes a service, a workload or a SPIFFE ID");
  const [, name, port] = /^([\w./-]{1,253}):(\d{1,5})$/.exec(text) ?? [];
  return err(port ? { ...error, hint: `write \`--to ${name} --port ${port}\`` } : error);
}

/** Parses a SPIFFE ID, with or without its scheme. */
function identityIn(text: string): string | undefined {
  const full = text.startsWith("spiffe://") ? text : `spiffe://${text}`;
  return parseSpiffeId(full).ok ? full : undefined;
}

/**
 * Parses an identity of another trust domain, whose path is free. Without a scheme, it differs from
 * `NAMESPACE/NAME` by a dot, a longer path or a partner's name.
 */
export function foreignIdentityIn(
  text: string,
  { trustDomain, partners = [] }: Pick<Directory, "trustDomain" | "partners">,
): string | undefined {
  const [, scheme, domain, path] =
    /^(spiffe:\/\/)?([a-z0-9._-]+)((?:\/[\w.-]+)+)$/.exec(text) ?? [];
  if (domain === undefined || domain === trustDomain) return undefined;
  const isIdentity =
    scheme || /\..*\/|\/.*\//.test(text) || partners.some(({ name }) => name === domain);
  return isIdentity ? `spiffe://${domain}${path}` : undefined;
}

function ofIdentity(directory: Directory, identity: string): Result<KnownCaller, ExplainError> {
  if (foreignDomainOf(identity, directory.trustDomain)) return ok({ identity, address: undefined });
  const host = directory.hosts.find((one) => one.identity === identity);
  if (host !== undefined) return ok({ identity, address: host.address, host: host.name });
  const holder = directory.workloads.find((one) => one.identity === identity);
  if (holder !== undefined)
    return ok({ identity, address: addressOf(directory, holder), host: holder.hosts[0] });
  // An agent's view lacks workloads, so there an identity of another namespace may be a workload's.
  const mayBeUntrustedPod = directory.podsBehind && directory.trustedNamespaces?.length;
  if (mayBeUntrustedPod || isTrustedPod(directory, identity)) return ok(podCaller(identity));
  const note = `no known workload or host has the identity ${identity}`;
  return ok({ identity, address: undefined, note });
}

function userCaller(directory: Directory, identity: string): KnownCaller {
  const groups = identity.startsWith(GROUP_PREFIX) ? [] : directory.groupsOf?.(identity);
  const note = `the groups of ${identity} are unknown, because it has no session: test one with --from group:NAME`;
  const isUnknown = groups === undefined && identity.startsWith("user:oidc:");
  return { identity, address: undefined, groups, ...(isUnknown && { note }) };
}

const podCaller = (identity: string): KnownCaller => ({
  identity,
  address: undefined,
  isPod: true,
  note: `the client is taken to be a pod with the identity ${identity}`,
});

export const isTrustedPod = (
  { trustDomain, trustedNamespaces = [] }: Directory,
  identity: string,
) =>
  identity.startsWith(`spiffe://${trustDomain}/`) &&
  trustedNamespaces.includes(namespaceOfIdentity(identity));

/** The identities of the services' pods, or else that of a trusted `NAMESPACE/ACCOUNT`. */
function podsNamed(
  directory: Directory,
  text: string,
  services: readonly KnownService[],
): string[] {
  if (services.length > 0)
    return [
      ...new Set(services.flatMap(({ host }) => directory.podsBehind?.(host).backends ?? [])),
    ];
  const identity =
    identityIn(text) ?? `spiffe://${directory.trustDomain}/ns/${text.replace("/", "/sa/")}`;
  return isTrustedPod(directory, identity) ? [identity] : [];
}

function oneIdentity(
  directory: Directory,
  text: string,
  workloads: readonly KnownWorkload[],
): Result<KnownCaller, ExplainError> {
  const [first] = workloads;
  if (first === undefined) return err(unknown(directory, text, ""));
  const { identity } = first;
  if (workloads.some((one) => one.identity !== identity)) {
    const names = [...new Set(workloads.map(fullName))];
    const identities = [...new Set(workloads.map((one) => principalOf(one.identity) ?? ""))];
    return err(ambiguous(text, names.length > 1 ? names : identities));
  }
  return ok({
    identity,
    address: addressOf(directory, first),
    host: first.hosts[0],
    workload: first,
  });
}

const addressOf = ({ hosts }: Directory, workload: KnownWorkload): string | undefined =>
  hosts.find(({ name }) => name === workload.hosts[0])?.address;

function workloadsBehind(directory: Directory, service: string): KnownWorkload[] {
  const names = directory.backing(service);
  return directory.workloads.filter((one) => names.has(fullName(one)));
}

const isNamed = (one: KnownWorkload, text: string): boolean =>
  one.name === text || fullName(one) === text;

/** Matches any of the service's DNS names, or `NAMESPACE/NAME`. */
function isService(service: KnownService, text: string): boolean {
  const { host, name, namespace } = service;
  const written = text.toLowerCase().replace(/\.$/, "");
  const own = `${name}.${namespace}`;
  return [
    host,
    name,
    own,
    `${own}.mesh`,
    `${own}.svc`,
    `${own}.svc.cluster.local`,
    `${name}.service.consul`,
    fullName(service),
  ].includes(written);
}

const accountOf = (identity: string): string | undefined => {
  const parsed = parseSpiffeId(identity);
  return parsed.ok && spiffeIdOf(parsed.value) === identity
    ? parsed.value.serviceAccount
    : undefined;
};

const ambiguous = (text: string, names: readonly string[]): ExplainError => ({
  code: "ambiguous_name",
  message: `${JSON.stringify(text)} may mean ${formatList(names, 8)}`,
  hint: "write one of them in full",
});

function unknown(
  directory: Directory,
  text: string,
  takes: string,
  otherNames: readonly string[] = [],
): ExplainError {
  const names = [...directory.workloads, ...directory.services].flatMap((one) => [
    one.name,
    fullName(one),
  ]);
  const near = suggest(text, [...new Set([...names, ...otherNames])]);
  return {
    code: "unknown_name",
    message: `no workload, service or host named ${JSON.stringify(text.slice(0, 200))}${near === undefined ? "" : `; did you mean ${near}?`}`,
    hint: `${takes}; \`meshctl get workloads\` shows them`,
  };
}
