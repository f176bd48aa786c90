// Translates Consul's config entries and intentions into our resources, and lists the losses
// (docs/design/plugins.md).
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import { writeApiGateways } from "./api-gateways.ts";
import { Chains } from "./chains.ts";
import type { ConsulInput, Upstream } from "./consul/input.ts";
import { Defaults } from "./defaults.ts";
import { Draft, type ImportOptions, sorted } from "./draft.ts";
import { readExternals } from "./external.ts";
import { writeGateway, writeIngress } from "./gateways.ts";
import { ANY_SERVICE, Intentions } from "./intentions.ts";
import { type Advice, inOrder, type Loss } from "./losses.ts";
import { closedServices, writePolicies } from "./policies.ts";
import { writeRoutes } from "./routes.ts";
import { Tokens } from "./tokens.ts";

/** The requirements that the resources place on the Workloads of one service or gateway. */
export interface ExpectedService {
  /** Name of the service, and of its service account. */
  readonly name: string;
  /** In upper case. Absent if no entry sets it. */
  readonly protocol?: string;
  /** A resource selects its Workloads by the label `app: NAME`. */
  readonly needsLabel: boolean;
  /** Intentions name it as their destination. */
  readonly isDestination: boolean;
}

export interface Imported {
  readonly resources: readonly ResourceDocument[];
  readonly losses: readonly Loss[];
  readonly services: readonly ExpectedService[];
}

/**
 * Deterministic, regardless of the order of the entries. Every resource has passed validation.
 * Throws a CommandFailure for an entry that Consul would reject too, and for two names that map to
 * one.
 */
export function translate(input: ConsulInput, options: ImportOptions): Imported {
  const draft = new Draft(input, options);
  const defaults = new Defaults(draft);
  const tokens = new Tokens(draft);
  const chains = new Chains(draft);
  // Files may lack the service-defaults that Consul required before it accepted L7 permissions.
  const unset = input.catalog === undefined ? undefined : "tcp";
  const isTcp = (service: string): boolean => (defaults.protocolOf(service) ?? unset) === "tcp";
  const intentions = new Intentions(draft, { tokens, isTcp });
  const gateways = [...draft.entries.of("ingress-gateway"), ...draft.entries.of("api-gateway")];
  const isService = (name: string): boolean =>
    name !== ANY_SERVICE && !gateways.some(([gateway]) => gateway === name);
  const services = sorted([
    ...intentions.destinations().flatMap((name) => [name, ...intentions.sourcesOf(name)]),
    ...draft.entries.of("service-defaults").map(([name]) => name),
    ...chains.services(),
    ...[...(input.catalog ?? [])].filter(([, one]) => one.isMeshed).map(([name]) => name),
  ]).filter(isService);

  const known = { draft, defaults, intentions };
  const externals = readExternals(draft, {
    intentions,
    services: [...services, ...gateways.map(([name]) => name)],
    closed: closedServices(known),
    protocolOf: (service) => defaults.protocolOf(service),
  });
  const traffic = { ...known, chains, externals };
  writeRoutes(traffic);
  for (const one of draft.entries.of("ingress-gateway")) writeIngress(traffic, one, services);
  writeApiGateways(traffic);
  // The targets of routes and gateways need a policy too, although they may have no entry of their own.
  const targets = [...draft.names.values()].filter(isService);
  const isWide = writePolicies(known, sorted([...services, ...targets]));
  tokens.write();
  for (const gateway of gateways) {
    writeGateway(draft, gateway, isWide);
    draft.entries.find("service-intentions", gateway[0])?.report("", FOR_GATEWAY);
  }
  if (services.length > 0) reportMigration(draft);
  draft.entries.loseRest();
  const idle = [...options.renames].find(([old, name]) => draft.names.get(name) !== old);
  if (idle !== undefined)
    throw new CommandFailure(`--rename: no entry names the service ${idle[0]}`);

  const destinations = new Set(intentions.destinations());
  const expected = [...draft.names].map(([name, service]): ExpectedService => {
    const protocol = services.includes(service) ? defaults.protocolOf(service) : undefined;
    return {
      name,
      ...(protocol === undefined ? {} : { protocol: protocol.toUpperCase() }),
      needsLabel: draft.labelled.has(name),
      isDestination: destinations.has(service) && !externals.has(service),
    };
  });
  return {
    resources: draft.resources(),
    losses: inOrder(draft.losses),
    services: expected.sort((a, b) => (a.name < b.name ? -1 : 1)),
  };
}

const FOR_GATEWAY: Advice = [
  "unused",
  "Consul's gateways enforce no intentions on their clients, and the imported gateway does not either",
  "write an AuthorizationPolicy for the gateway if it must refuse clients",
];

/** Reports the differences that no config entry expresses. */
function reportMigration(draft: Draft): void {
  draft.report("Workloads", [
    "todo",
    "a policy protects a service only where a Workload declares it, and knows a caller only by its service account",
    "declare each service with a service account of its name; check with --server",
  ]);
  draft.report("defaults", [
    "todo",
    "a service without imported rules gets no request timeout, least-request balancing, two retries of failed connections and no outlier detection",
    "write a VirtualService and a DestinationRule where Consul's defaults matter",
  ]);
  draft.report("upstreams", [
    "todo",
    "agents do not resolve names below virtual.consul",
    "let apps dial SERVICE or SERVICE.service.consul",
  ]);
  if (draft.input.catalog === undefined)
    draft.report("upstreams", [
      "todo",
      "apps that dial a sidecar's local_bind_port on localhost find no listener there",
      "let them dial the service's name; an import from the running Consul lists each upstream",
    ]);
  for (const [caller, { upstreams }] of draft.input.catalog ?? [])
    for (const upstream of upstreams.filter(({ localPort }) => localPort !== 0))
      draft.report(`service/${caller}`, upstreamAdvice(draft, upstream));
}

function upstreamAdvice(draft: Draft, { name, localPort, isQuery, isRemote }: Upstream): Advice {
  const gone = `no agent listens on localhost:${localPort}`;
  if (isRemote)
    return [
      "refuses",
      `${gone} for the upstream ${name} of another datacenter, peer, partition or namespace`,
      "declare that service in this mesh under another name, and let the app dial it",
    ];
  return isQuery
    ? ["refuses", `${gone} for the prepared query ${name}`, "let the app dial a service"]
    : ["todo", `${gone} for the upstream ${name}`, `let the app dial ${draft.hostOf(name)}`];
}
