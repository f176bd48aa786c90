// Generates two sites on one gateway port and one app, with routes, rewrites, logins and policies.
// Only the first site is protected. The generator also states which plain requests must pass.
import type { Choices } from "#test/differential/choices.ts";
import { resource } from "#test/support/gateway/login-mesh.ts";
import { AT_GATEWAY, type OidcWorld } from "#test/support/gateway/oidc-mesh.ts";

const ADMIN = "admin.example.com";
const SHOP = "shop.example.com";
export const HOSTS = [ADMIN, SHOP];

/** The app's files, each with patterns that match no other file. */
const PATTERNS: Readonly<Record<string, readonly string[]>> = {
  "/public/site.css": ["/public/*", "/public*", "/public/{**}"],
  "/admin/secret": ["/admin/*", "/admin*", "/admin/secret", "/admin/{*}"],
  "/metrics": ["/metrics", "/metrics*"],
  "/reports/1/raw": ["/reports/{*}/raw", "/reports/1/raw"],
  "/reports/1/summary": ["/reports/{*}/summary"],
  "/users/@me": ["/users/@me", "/users/*"],
};
export const FILES = Object.keys(PATTERNS);

export interface Sites {
  readonly documents: readonly object[];
  /** The prefix that the gateway removes. */
  readonly mount: string;
  /** The files that the app must get for a plain request to each host. */
  readonly open: Readonly<Record<string, readonly string[]>>;
}

const GROUP = "gateway.networking.k8s.io";
const ofGatewayApi = (kind: string, name: string, spec: object) => ({
  ...resource(kind, spec, name, "default"),
  apiVersion: `${GROUP}/v1`,
});

interface Site {
  readonly name: string;
  readonly host: string;
  readonly mount: string;
  readonly roleEdit?: "set" | "remove" | undefined;
  /** Files for which a route responds with 403. */
  readonly blocked?: readonly string[];
}

function byGatewayApi(
  { name, host, mount, roleEdit }: Site,
  hostname: string | undefined,
): object[] {
  const path = { type: "ReplacePrefixMatch", replacePrefixMatch: "/" };
  const edits = {
    set: { set: [{ name: "x-role", value: "guest" }] },
    remove: { remove: ["x-role"] },
  };
  const filters = [
    ...(mount ? [{ type: "URLRewrite", urlRewrite: { path } }] : []),
    ...(roleEdit
      ? [{ type: "RequestHeaderModifier", requestHeaderModifier: edits[roleEdit] }]
      : []),
  ];
  const rule = {
    matches: [{ path: { value: mount || "/" } }],
    filters,
    backendRefs: [{ name: "web", port: 80 }],
  };
  const listeners = [{ name: "http", port: 80, protocol: "HTTP", hostname }];
  return [
    ofGatewayApi("Gateway", name, { gatewayClassName: "istio", listeners }),
    ofGatewayApi("HTTPRoute", name, { parentRefs: [{ name }], hostnames: [host], rules: [rule] }),
  ];
}

function byIstio({ name, host, mount, roleEdit, blocked = [] }: Site, choose: Choices): object[] {
  const edits = { set: { set: { "x-role": "guest" } }, remove: { remove: ["x-role"] } };
  const action = {
    route: [{ destination: { host: "web" } }],
    headers: roleEdit && { request: edits[roleEdit] },
  };
  const at = (prefix: string, ignoreUriCase = choose.chance(0.3)) => ({
    match: [{ uri: { prefix }, ignoreUriCase }],
  });
  const byRegex = { uriRegexRewrite: { match: `^${mount}/(.*)$`, rewrite: "/app/\\1" } };
  const mounted = choose.of<object[]>(
    [{ ...at(`${mount}/`), rewrite: { uri: "/" } }],
    [`${mount}/`, mount].map((prefix) => ({ ...at(prefix), rewrite: { uri: "/" } })),
    [`${mount}/`, mount].map((prefix) => ({ ...at(prefix), rewrite: { uri: "/app/" } })),
    [{ ...at(`${mount}/`, false), rewrite: byRegex }],
  );
  const forwarding = [
    { ...at("/assets"), rewrite: { uri: "/static/" } },
    ...(mount ? mounted : [{}]),
  ];
  const http = [
    ...blocked.map((file) => ({ ...at(mount + file, true), directResponse: { status: 403 } })),
    ...forwarding.slice(choose.of(0, 1)).map((rule) => ({ ...rule, ...action })),
  ];
  const port = { number: 80, name: "http", protocol: "HTTP" };
  const servers = [{ port, hosts: [choose.of("*", "*.example.com", host)] }];
  return [
    resource("Gateway", { selector: AT_GATEWAY.matchLabels, servers }, `istio-${name}`, "default"),
    resource(
      "VirtualService",
      { hosts: [host], gateways: [`istio-${name}`], http },
      name,
      "default",
    ),
  ];
}

/** Where a policy applies, and how it names the protected site's files there. */
interface Attachment {
  readonly target: object;
  readonly namespace: string;
  readonly hosts?: readonly string[];
  readonly prefixes: readonly string[];
}

function attachment(isGatewayApi: boolean, mount: string, choose: Choices): Attachment {
  const atApp = { namespace: "default", hosts: [ADMIN], prefixes: ["", "/app"] };
  const targetRefs = [{ group: GROUP, kind: "Gateway", name: "admin" }];
  if (isGatewayApi && choose.chance(0.6))
    return { target: { targetRefs }, namespace: "default", prefixes: [mount] };
  return choose.of<Attachment>(
    {
      target: { selector: AT_GATEWAY },
      namespace: "istio-system",
      hosts: [ADMIN],
      prefixes: [mount],
    },
    {
      ...atApp,
      target: choose.of<object>(
        { selector: { matchLabels: { app: "web" } } },
        { targetRefs: [{ kind: "Service", name: "web" }] },
      ),
    },
  );
}

function protect(
  closed: readonly string[],
  at: Attachment,
  choose: Choices,
  world: OidcWorld,
): object {
  const { target, namespace, hosts, prefixes } = at;
  const patterns = (files: readonly string[]): string[] =>
    files.flatMap((file) =>
      prefixes.map((prefix) => prefix + choose.of(...(PATTERNS[file] ?? []))),
    );
  const secret = patterns(closed);
  const others = [...patterns(FILES.filter((file) => !closed.includes(file))), "*.js"];
  const to = [
    { operation: { hosts, ...choose.of<object>({ paths: secret }, { notPaths: others }) } },
  ];
  const allowed = [
    choose.of<object>({ paths: others }, { notPaths: secret }),
    ...(hosts ? [{ notHosts: hosts }] : []),
  ];
  const policy = (spec: object) =>
    resource("AuthorizationPolicy", { ...target, ...spec }, "files", namespace);
  return choose.of<object>(
    policy({ action: "DENY", rules: [{ to }] }),
    policy({ rules: [{ to: allowed.map((operation) => ({ operation })) }] }),
    world.policy({ selector: undefined, ...target, to }, "wiki", namespace),
  );
}

export function generateSites(choose: Choices, world: OidcWorld): Sites {
  const mount = choose.of("", "/api");
  const closed = choose.some(...FILES.slice(1));
  const isGatewayApi = choose.chance(0.5);
  const isByRoutes = !isGatewayApi && choose.chance(0.2);
  const roleEdit = choose.of("set" as const, "remove" as const, undefined);
  const admin = { name: "admin", host: ADMIN, mount, roleEdit, blocked: isByRoutes ? closed : [] };
  const shop = { name: "shop", host: SHOP, mount };
  const wildcard = choose.maybe("*.example.com");
  const { target, namespace } = attachment(isGatewayApi, mount, choose);
  const when = [{ key: "request.headers[x-role]", values: ["admin"] }];
  const normalization = choose.of(
    "DEFAULT",
    "DEFAULT",
    "NONE",
    "BASE",
    "MERGE_SLASHES",
    "DECODE_AND_MERGE_SLASHES",
    "STRICT",
  );
  const documents = [
    resource("MeshConfig", { pathNormalization: { normalization } }, "mesh"),
    ...(isGatewayApi
      ? byGatewayApi(admin, choose.of(wildcard, wildcard, ADMIN))
      : byIstio(admin, choose)),
    ...(choose.chance(0.4) ? byGatewayApi(shop, choose.of(wildcard, SHOP)) : byIstio(shop, choose)),
    ...(isByRoutes
      ? []
      : [protect(closed, attachment(isGatewayApi, mount, choose), choose, world)]),
    ...(roleEdit
      ? []
      : [
          resource(
            "AuthorizationPolicy",
            { ...target, action: "DENY", rules: [{ when }] },
            "role",
            namespace,
          ),
        ]),
  ];
  return {
    documents,
    mount,
    open: { [ADMIN]: FILES.filter((file) => !closed.includes(file)), [SHOP]: FILES },
  };
}
