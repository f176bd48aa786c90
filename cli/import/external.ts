// Translates services behind Consul's terminating gateways. They have no agent that could enforce a
// policy, so the clients' agents route only permitted clients to them.
// https://developer.hashicorp.com/consul/docs/reference/config-entry/terminating-gateway
import { isAddress } from "#agent/api/schema/schema-parts.ts";
import type { Fields } from "./consul/fields.ts";
import { type Draft, filled, sorted } from "./draft.ts";
import { ANY_SERVICE, type Intentions, isAllow } from "./intentions.ts";
import { type Advice, NO_ACTION } from "./losses.ts";

export interface External {
  /** The hosts that clients use: those of its Destination, or the service's own. */
  readonly hosts: readonly string[];
  /** `tls` of its DestinationRule. */
  readonly tls: object | undefined;
  /** Consul's names of the permitted clients. Undefined means all. */
  readonly callers: readonly string[] | undefined;
}

interface Deps {
  readonly intentions: Intentions;
  /** All known services, which are the possible clients. */
  readonly services: readonly string[];
  readonly closed: ReadonlySet<string>;
  protocolOf(service: string): string | undefined;
}

/** Returns the external services by Consul name. Also writes the ServiceEntries of Destinations. */
export function readExternals(draft: Draft, deps: Deps): ReadonlyMap<string, External> {
  const links = readLinks(draft);
  const destinations = new Map(
    draft.entries
      .of("service-defaults")
      .filter(([, entry]) => entry.has("Destination"))
      .map(([name, entry]) => [name, entry.child("Destination")]),
  );
  const unmeshed = [...(draft.input.catalog ?? [])].flatMap(([name, { isMeshed }]) =>
    isMeshed || name === "consul" || !links.has(ANY_SERVICE) ? [] : name,
  );
  const found = new Map<string, External>();
  for (const service of sorted([...links.keys(), ...destinations.keys(), ...unmeshed])) {
    if (service === ANY_SERVICE) continue;
    const link = links.get(service) ?? links.get(ANY_SERVICE);
    const destination = destinations.get(service);
    const callers = callersOf(service, deps);
    const hosts =
      destination === undefined
        ? [draft.hostOf(service)]
        : writeDestination(draft, service, destination, deps.protocolOf(service));
    if (callers !== undefined) draft.report(`service/${service}`, CALLERS_ENFORCE);
    found.set(service, { hosts, tls: link?.tls, callers });
  }
  return found;
}

function readLinks(draft: Draft): ReadonlyMap<string, { readonly tls: object | undefined }> {
  const links = new Map<string, { readonly tls: object | undefined }>();
  for (const [, gateway] of draft.entries.of("terminating-gateway")) {
    gateway.report("", NO_GATEWAY);
    for (const link of gateway.children("Services")) {
      const name = link.text("Name") || link.fail("Name", "is missing");
      if (!draft.entries.isLocal(link)) link.lose("", OTHER_NAMESPACE);
      else if (links.has(name)) link.lose("", SECOND_GATEWAY);
      else links.set(name, { tls: tlsOf(link) });
      if (name === ANY_SERVICE && draft.input.catalog === undefined) link.report("Name", UNLISTED);
    }
  }
  return links;
}

function tlsOf(link: Fields): object | undefined {
  link.skip("DisableAutoHostRewrite");
  const files = {
    caCertificates: link.text("CAFile") || undefined,
    clientCertificate: link.text("CertFile") || undefined,
    privateKey: link.text("KeyFile") || undefined,
  };
  const sni = link.text("SNI") || undefined;
  if (filled(files) === undefined) {
    if (sni !== undefined) link.report("SNI", ["unused", "TLS needs a CAFile", NO_ACTION]);
    return undefined;
  }
  link.report("CAFile", FILES);
  if (sni === undefined) link.report("SNI", NO_NAME);
  return { mode: files.clientCertificate === undefined ? "SIMPLE" : "MUTUAL", ...files, sni };
}

/** The permitted clients, or undefined for all. A client with L7 permissions is excluded. */
function callersOf(service: string, deps: Deps): readonly string[] | undefined {
  const { intentions, services, closed } = deps;
  if (closed.has(service) || closed.has(ANY_SERVICE)) return [];
  const named = intentions.sourcesOf(service);
  const isAllowed = (source: string): boolean => intentions.allowsAll(source, service);
  if ([...named, ANY_SERVICE].every(isAllowed)) return undefined;
  for (const source of named) {
    const allowsSome = intentions.permissionsOf(source, service).some(isAllow);
    if (allowsSome && !isAllowed(source))
      intentions.deciding(source, service)?.fields.report("", L7_OUTSIDE);
  }
  return sorted([...named, ...services]).filter(
    (source) => source !== ANY_SERVICE && source !== service && isAllowed(source),
  );
}

/** Returns the hosts. */
function writeDestination(
  draft: Draft,
  service: string,
  destination: Fields,
  protocol = "tcp",
): string[] {
  const all = destination.texts("Addresses");
  const ports = [
    { number: destination.number("Port"), name: protocol, protocol: protocol.toUpperCase() },
  ];
  const names = all.filter((one) => !isAddress(one));
  if (names.length > 0)
    draft.add("ServiceEntry", draft.titleOf(service), { hosts: names, ports, resolution: "DNS" });
  const hosts = all.filter(isAddress).map((address, i) => {
    const host = `${draft.nameOf(service)}.${i}.destination.consul`;
    const spec = { hosts: [host], addresses: [address], ports, endpoints: [{ address }] };
    draft.add("ServiceEntry", draft.titleOf(service, i), { ...spec, resolution: "STATIC" });
    return host;
  });
  return [...names, ...hosts];
}

const NO_GATEWAY: Advice = [
  "differs",
  "each caller's agent dials the linked services directly, and leaves the Host header unchanged",
  "open the firewall for the callers' hosts, and set rewrite.authority where a service needs its own name",
];
const CALLERS_ENFORCE: Advice = [
  "opens",
  "the service has no agent: only routes keep other callers out, and a program that dials its address bypasses them",
  "run an agent on its host and declare a Workload, or restrict it by a firewall",
];
const L7_OUTSIDE: Advice = [
  "refuses",
  "L7 permissions and tokens need an agent at the service, so this source gets no route to it",
  "run an agent on its host, and remove the service from the terminating gateway",
];
const UNLISTED: Advice = [
  "opens",
  "files do not show which services `*` links, so these get no TLS and no restriction",
  "name the services, or import from the running Consul",
];
const FILES: Advice = [
  "todo",
  "the callers' agents start TLS",
  "copy the certificate files to the same paths on the hosts of the permitted callers",
];
const NO_NAME: Advice = [
  "refuses",
  "agents verify the server's name, which Consul skipped without SNI",
  "set `sni` in the DestinationRule to a name of the server's certificate",
];
const SECOND_GATEWAY: Advice = [
  "differs",
  "another terminating gateway links this service too, and its settings are used",
  "compare the TLS settings of both",
];
const OTHER_NAMESPACE: Advice = [
  "opens",
  "the service is in another namespace, and gets no TLS and no restriction",
  "declare it by a ServiceEntry and a DestinationRule",
];
