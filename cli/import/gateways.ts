// Translates Consul's ingress gateways, and has the parts that API gateways share with them. Each
// listener becomes a Gateway `consul-NAME.PORT`.
// https://developer.hashicorp.com/consul/docs/reference/config-entry/ingress-gateway

import { suiteNames, suitesError } from "#agent/api/networking/cipher-suites.ts";
import { wildcardMatches } from "#agent/policy/match/hosts.ts";
import { type Route, servicesIn, type Target } from "./chains.ts";
import type { Fields } from "./consul/fields.ts";
import { PROTOCOLS } from "./defaults.ts";
import { type Draft, filled, labelOf } from "./draft.ts";
import { ANY_SERVICE } from "./intentions.ts";
import { readLimits, type UpstreamLimits } from "./resolvers.ts";
import { mergeEdits, readHeaders } from "./route-parts.ts";
import { destinationsOf, httpRouteOf, isHttp, type Traffic, writeLimits } from "./routes.ts";

/** A virtual host: the hosts of a listener that share the same routes. */
export interface Site {
  readonly hosts: readonly string[];
  readonly tls: object | undefined;
  /** A TCP listener has one route. */
  readonly routes: readonly Route[];
}

export interface Listener {
  readonly gateway: string;
  readonly port: number;
  /** Distinguishes listeners on the same port. */
  readonly name?: string;
  readonly isTcp: boolean;
  readonly sites: readonly Site[];
}

export function writeListener(traffic: Traffic, listener: Listener): void {
  const { draft } = traffic;
  const { gateway, port, isTcp, sites } = listener;
  if (sites.length === 0) return;
  const name = draft.titleOf(gateway, port, ...(listener.name ? [listener.name] : []));
  const protocols = isTcp ? ["TCP", "TLS"] : ["HTTP", "HTTPS"];
  draft.add("Gateway", name, {
    selector: draft.labelsOf(gateway),
    servers: sites.map(({ hosts, tls }, i) => ({
      port: { number: port, name: `port-${port}-${i}`, protocol: protocols[tls ? 1 : 0] },
      hosts: hosts.map((host) => `./${host}`),
      tls,
    })),
  });
  const tcpOf = (targets: readonly Target[]) => ({
    route: destinationsOf(traffic, targets, gateway),
  });
  // The hosts of one VirtualService must not overlap.
  const separate = sites.flatMap((site) => {
    const isCovered = (host: string) =>
      site.hosts.some((other) => other !== host && wildcardMatches(other, host));
    return site.hosts.some(isCovered)
      ? site.hosts.map((host) => ({ ...site, hosts: [host] }))
      : site;
  });
  for (const [i, { hosts, routes }] of separate.entries())
    draft.add("VirtualService", `${name}.site-${i}`, {
      hosts,
      gateways: [`${draft.options.namespace}/${name}`],
      ...(isTcp
        ? { tcp: routes.map(({ targets }) => tcpOf(targets)) }
        : { http: routes.map((route) => httpRouteOf(traffic, route, gateway)) }),
    });
}

/**
 * With `admitsClients`, adds an ALLOW policy. A namespace-wide policy would otherwise deny the
 * gateway's clients, which have no identity.
 */
export function writeGateway(
  draft: Draft,
  [gateway, entry]: readonly [string, Fields],
  admitsClients: boolean,
): void {
  const name = draft.nameOf(gateway);
  entry.report("", [
    "todo",
    "an agent serves the gateway",
    `declare a Workload with \`process: {agent: true}\`, the label \`app: ${name}\` and the service account ${name}`,
  ]);
  const ports = entry.children("Listeners").map((one) => String(one.number("Port")));
  if (!admitsClients || ports.length === 0) return;
  draft.add("AuthorizationPolicy", draft.titleOf(gateway, "clients"), {
    selector: { matchLabels: draft.labelsOf(gateway) },
    action: "ALLOW",
    rules: [{ to: [{ operation: { ports: [...new Set(ports)] } }] }],
  });
}

/**
 * Reads TLS versions and cipher suites. Absent fields are omitted, so that a listener's settings
 * can be spread over the gateway's.
 */
export function readTlsLimits(tls: Fields): object {
  const versionOf = (bound: string): string | undefined => {
    const given = tls.text(`TLS${bound}Version`) || tls.text(`${bound}Version`);
    return given.toUpperCase() || undefined;
  };
  const suites = suiteNames(tls.texts("CipherSuites"));
  if (suites.length > 0 && suitesError(suites) !== undefined)
    tls.fail("CipherSuites", "contain no supported cipher suite");
  const all = {
    minProtocolVersion: versionOf("Min"),
    maxProtocolVersion: versionOf("Max"),
    cipherSuites: filled(suites),
  };
  return Object.fromEntries(Object.entries(all).filter(([, value]) => value !== undefined));
}

/** Reports the certificate that the operator must provide, and returns its name. */
export function credentialOf(fields: Fields, path: string, written: string): string {
  const name = labelOf(written);
  fields.lose(path, [
    "todo",
    "certificates and keys are not copied",
    `run \`meshctl resource secret create ${name}\` with the certificate and its key`,
  ]);
  return name;
}

/** `services` lists all known services, to expand a listener's `*`. */
export function writeIngress(
  traffic: Traffic,
  [gateway, entry]: readonly [string, Fields],
  services: readonly string[],
): void {
  const { chains } = traffic;
  const common = readLimits(entry.child("Defaults"), entry.child("Defaults"));
  const limits = new Map<string, UpstreamLimits>();
  for (const listener of entry.children("Listeners")) {
    const isTcp = (listener.oneOf("Protocol", PROTOCOLS) || "tcp") === "tcp";
    const links = listener.children("Services");
    const named = links.map((link) => link.text("Name") || link.fail("Name", "is missing"));
    const sites = links.flatMap((link) => {
      const levels = [entry, listener, link].map((one) => one.child("TLS"));
      const [tls, headers, own] = [
        tlsOf(gateway, levels),
        readHeaders(link),
        readLimits(link, link),
      ];
      const written = link.texts("Hosts").map((host) => host.toLowerCase().replace(/:\d+$/, ""));
      const isAll = link.text("Name") === ANY_SERVICE;
      const meant = isAll
        ? services.filter((one) => isHttp(traffic, one) && !named.includes(one))
        : [link.text("Name")];
      if (isAll) link.report("Name", ["differs", "`*` means only today's services", AGAIN]);
      return (chains.isLocal(link) ? meant : []).map((service) => {
        const routes = chains
          .routesOf(service)
          .map((route) => ({ ...route, headers: mergeEdits(route.headers, headers) }));
        for (const target of servicesIn(routes)) limits.set(target, { ...common, ...own });
        const hosts = isTcp ? ["*"] : filled([...new Set(written)]);
        return { hosts: hosts ?? defaultHosts(traffic.draft, link, service), tls, routes };
      });
    });
    writeListener(traffic, { gateway, port: listener.number("Port"), isTcp, sites });
  }
  writeLimits(traffic, gateway, limits);
}

const AGAIN = "import again after adding a service";

/** `levels` holds the TLS settings of gateway, listener and service. The innermost setting wins. */
function tlsOf(gateway: string, levels: readonly Fields[]): object | undefined {
  const limits = Object.assign({}, ...levels.map(readTlsLimits));
  const enabling = levels.filter((one) => one.flag("Enabled"));
  for (const level of levels) level.child("SDS").skip("ClusterName", "CertResource");
  const named = levels.map((one) => one.child("SDS")).findLast((one) => one.has("CertResource"));
  const [first] = enabling;
  if (named !== undefined) {
    const credentialName = credentialOf(named, "CertResource", named.text("CertResource"));
    return { mode: "SIMPLE", credentialName, ...limits };
  }
  const credentialName = first && credentialOf(first, "Enabled", gateway);
  return credentialName === undefined ? undefined : { mode: "SIMPLE", credentialName, ...limits };
}

function defaultHosts(draft: Draft, link: Fields, service: string): string[] {
  link.report("Hosts", [
    "differs",
    "Consul's default `SERVICE.ingress.*` becomes the names below `ingress.consul`",
    "set Hosts if clients use another domain",
  ]);
  const { datacenter } = draft.input;
  const domains = ["consul", ...(datacenter ? [`${labelOf(datacenter)}.consul`] : [])];
  return domains.map((domain) => `${draft.nameOf(service)}.ingress.${domain}`);
}
