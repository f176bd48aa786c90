// Generates Gateways and VirtualServices of several namespaces and ages that compete for a port's hosts.
import type { Call, Scenario } from "#test/differential/call.ts";
import { Choices } from "#test/differential/choices.ts";
import { documentOf, ROOT_NAMESPACE, writeDocuments } from "#test/differential/documents.ts";
import type { Json } from "#test/differential/envoy-config.ts";
import { CALLS_PER_SCENARIO } from "#test/differential/generated-routes.ts";
import { APP_COUNT, NODE, PORTS } from "./proxies.ts";
import { callTo, type Protocol, routeTo, serverOf } from "./resources.ts";

const NAMESPACES = ["shop", "blog", ROOT_NAMESPACE];
const GATEWAYS = ["shop/first", `${ROOT_NAMESPACE}/second`];
/** Istio needs distinct hosts on the TLS servers of a port, so each server has a share. */
const TLS_HOSTS = [
  [["a.shop.example"], ["*.example"]],
  [["*.shop.example", "blog.example"], ["*"]],
];
const HOSTS = TLS_HOSTS.flat(2);
const NAMES = [
  "a.shop.example",
  "a.shop.example",
  "b.shop.example",
  "x.a.shop.example",
  "blog.example",
  "shop.example",
  "other.test",
];
const PROTOCOLS = ["HTTP", "HTTPS", "HTTP", "TLS", "HTTP", "HTTPS", "TCP"] as const;

function gatewayOf(c: Choices, protocol: Protocol, path: string, position: number): Json {
  const servers = c.some(0, 1).map((index) => {
    const redirects = protocol === "HTTP" && c.chance(0.1);
    const hasTls = redirects || protocol === "HTTPS";
    const hosts = c.some(...(hasTls ? (TLS_HOSTS[position]?.[index] ?? []) : HOSTS));
    hosts.sort((a, b) => b.length - a.length);
    if (redirects) return { ...serverOf(protocol, hosts, index), tls: { httpsRedirect: true } };
    return serverOf(
      protocol,
      hosts.map((host) => c.of("", "", "", "*/", "./", "shop/", "blog/") + host),
      index,
    );
  });
  const selector = c.chance(0.1) ? c.maybe({ istio: "other" }) : NODE.labels;
  return documentOf("Gateway", path, { selector, servers }, c.of(0, 1));
}

/** TCP and passthrough get one server, which covers all server names. examples.ts has the other cases. */
function opaqueGatewayOf(c: Choices, protocol: Protocol): Json {
  const hosts = protocol === "TCP" ? c.some(...HOSTS, "shop/*") : c.of(["*"], ["./*", "blog/*"]);
  return documentOf("Gateway", c.of(...GATEWAYS), {
    selector: NODE.labels,
    servers: [serverOf(protocol, hosts)],
  });
}

function virtualServiceOf(c: Choices, protocol: Protocol, app: number): Json {
  const namespace = c.of(...NAMESPACES);
  const hosts = c.chance(0.15)
    ? ["*"]
    : c.of(
        ["*.example"],
        ["*.shop.example"],
        ["*.shop.example", "blog.example"],
        c.some(...NAMES),
        ["a.shop.example"],
      );
  const spelled = (gateway: string) =>
    c.chance(0.5) ? gateway.replace(`${namespace}/`, "") : gateway;
  const gateways = (c.chance(0.6) ? GATEWAYS : [c.of(...GATEWAYS)]).map(spelled);
  const conditions = (): Json => ({
    gateways: c.maybe([c.of(...gateways)], 0.25),
    port: c.maybe(c.of(PORTS[protocol], 1), 0.2),
  });
  const source = (): Json => ({
    sourceLabels: c.maybe(c.of<Json>(NODE.labels, { istio: "other" }), 0.1),
    sourceNamespace: c.maybe(c.of(...NAMESPACES), 0.1),
  });
  const route = routeTo(app, protocol);
  const uris = [
    { prefix: "/a" },
    { prefix: "/a/b" },
    { exact: "/b" },
    { prefix: "/" },
    { regex: ".*" },
  ];
  const http = c.some("x", "y", "z").map((name) => ({
    match: c.maybe(
      c.some<Json>(...uris).map((uri) => ({ uri, ...conditions(), ...source() })),
      0.8,
    ),
    headers: { request: { set: { "x-rule": name } } },
    route,
  }));
  const rules: Json = {
    TCP: { tcp: [{ match: [conditions()], route }] },
    TLS: { tls: [{ match: [{ sniHosts: [c.of(...hosts)], ...conditions() }], route }] },
  };
  const exportTo = c.maybe(c.of(["*"], ["blog"], ["shop"]), 0.2);
  const spec = { hosts, gateways, exportTo, ...(rules[protocol] ?? { http }) };
  return documentOf("VirtualService", `${namespace}/app${app}`, spec, c.of(0, 1, 2));
}

function callOf(c: Choices, protocol: Protocol, name: string): Call {
  const host = c.of(...NAMES);
  if (!protocol.startsWith("HTTP")) return callTo(name, protocol, host);
  const authority = c.chance(0.8) ? host : c.of(host.toUpperCase(), `${host}:81`, c.of(...NAMES));
  return { ...callTo(name, protocol, authority, c.of("/", "/a", "/a/b", "/b")), service: host };
}

/** The same index gives the same scenario, apart from its port. */
export function generateGateways(index: number): Scenario {
  const c = new Choices(index + 1);
  const protocol = PROTOCOLS[index % PROTOCOLS.length] as Protocol;
  return {
    yaml: writeDocuments([
      ...(protocol.startsWith("HTTP")
        ? GATEWAYS.map((path, position) => gatewayOf(c, protocol, path, position))
        : [opaqueGatewayOf(c, protocol)]),
      ...Array.from({ length: APP_COUNT }, (_, app) => virtualServiceOf(c, protocol, app)),
    ]),
    calls: Array.from({ length: protocol === "TCP" ? 1 : CALLS_PER_SCENARIO }, (_, i) =>
      callOf(c, protocol, `generated gateways ${index}, call ${i}`),
    ),
  };
}
