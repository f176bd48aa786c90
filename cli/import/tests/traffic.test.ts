// Runs imported resources in the real data path. They must route and deny as the Consul config
// entries did.
import { expect, test } from "bun:test";
import { GatewayMesh, readAll } from "#test/support/gateway/gateway-mesh.ts";
import { DecisionHost, resourcesOf } from "#test/support/policy/decision-host.ts";
import { importEntries } from "#test/support/policy/imported-mesh.ts";
import { keySetOf, Signer } from "#test/support/security/tokens.ts";

const HTTP = { Kind: "proxy-defaults", Name: "global", Config: { protocol: "http" } };
const intentions = (Name: string, ...Sources: object[]) => ({
  Kind: "service-intentions",
  Name,
  Sources,
});
const allow = (Name: string) => ({ Name, Action: "allow" });
const version = (name: string) => ({ Filter: `Service.Meta.version == "${name}"` });
const SHOP = {
  Kind: "service-resolver",
  Name: "shop",
  DefaultSubset: "v1",
  Subsets: { v1: version("v1"), v2: version("v2"), tagged: { Filter: '"new" in Service.Tags' } },
};

const caller = (name: string, process = `user: ${name}`): string => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: ${name}, labels: { app: ${name} } }
spec: { hosts: [edge], serviceAccount: ${name}, process: { ${process} } }
---`;

/**
 * `web` and `batch` are clients, and `door` is a gateway. Each app's service account is its
 * Workload's name.
 */
async function worldOf(entries: readonly object[], defaultPolicy = "deny") {
  const callers = `${caller("web")}${caller("batch")}${caller("door", "agent: true")}\n`;
  const world = new GatewayMesh(callers, ["shop-v1", "shop-v2", "admin"]);
  const imported = await importEntries(entries, defaultPolicy);
  world.use([...world.resources, ...readAll(imported.out)]);
  const send = (source: string, service: string, request: string) =>
    world.responseWithin(source, service, `${request}; host: ${service}`);
  return { world, send, lost: imported.lost };
}

test("a router, a resolver and L7 intentions route and deny together", async () => {
  const route = (HTTP: object, Destination: object) => ({ Match: { HTTP }, Destination });
  const { world, send } = await worldOf([
    HTTP,
    SHOP,
    { Kind: "service-resolver", Name: "store", Redirect: { Service: "shop" } },
    {
      Kind: "service-router",
      Name: "shop",
      Routes: [
        route(
          { PathPrefix: "/admin/", Methods: ["GET", "PUT"] },
          { Service: "admin", PrefixRewrite: "/", RequestHeaders: { Set: { "x-by": "router" } } },
        ),
        route(
          { Header: [{ Name: "X-Ring", Suffix: ".0", Invert: true }] },
          { ServiceSubset: "v2" },
        ),
        route({ QueryParam: [{ Name: "tagged", Present: true }] }, { ServiceSubset: "tagged" }),
      ],
    },
    intentions("shop", {
      Name: "web",
      Permissions: [
        { Action: "deny", HTTP: { PathPrefix: "/cart", Methods: ["DELETE"] } },
        { Action: "allow", HTTP: { PathPrefix: "/" } },
      ],
    }),
    intentions("admin", allow("batch")),
  ]);
  expect(send("web", "shop", "GET /cart")).toBe("200 shop-v1");
  expect(send("web", "store.default.mesh", "GET /")).toBe("200 shop-v1");
  expect(send("web", "shop", "GET /; x-ring: 1x0")).toBe("200 shop-v2");
  expect(send("web", "shop", "GET /; x-ring: 1.0")).toBe("200 shop-v1");
  expect(send("web", "shop", "GET /?tagged")).toBe("503");
  expect(send("web", "shop", "DELETE /carts")).toBe("403");
  expect(send("web", "shop", "DELETE /x/../cart")).toBe("403");
  expect(send("web", "shop", "DELETE /other")).toBe("200 shop-v1");
  expect(send("batch", "shop", "GET /")).toBe("403");
  // The intentions of the final destination decide.
  expect(send("web", "shop", "GET /admin/users")).toBe("403");
  expect(send("batch", "shop", "PUT /admin/users")).toBe("200 admin");
  expect(world.reached.at(-1)?.text).toMatch(/^PUT \/users HTTP[\s\S]*x-by: router/);
});

test("a splitter splits requests by weight, and only a route with retries retries", async () => {
  const Splits = [{ Weight: 75 }, { Weight: 25, ServiceSubset: "v2" }];
  const Destination = { Service: "admin", RetryOnStatusCodes: [503] };
  const { world, send } = await worldOf(
    [
      ...[HTTP, SHOP, { Kind: "service-splitter", Name: "shop", Splits }],
      {
        Kind: "service-router",
        Name: "shop",
        Routes: [{ Match: { HTTP: { PathExact: "/r" } }, Destination }],
      },
    ],
    "allow",
  );
  const canary = Array.from({ length: 200 }, () => send("web", "shop", "GET /")).filter(
    (response) => response === "200 shop-v2",
  );
  expect(Math.abs(canary.length - 50)).toBeLessThan(20);
  const tries = (path: string): number => {
    world.reached.length = 0;
    send("web", "shop", `GET ${path}?status=503`);
    return world.reached.length;
  };
  expect([tries("/r"), tries("/")]).toEqual([2, 1]);
});

test("a redirect to another datacenter fails, and never reaches the local service", async () => {
  const Redirect = { Service: "admin", Datacenter: "dc2" };
  const { send, lost } = await worldOf(
    [{ Kind: "service-resolver", Name: "admin", Redirect }],
    "allow",
  );
  expect(send("web", "admin", "GET /")).toBe("503");
  expect(lost).toContain("refuses service-resolver/admin Redirect");
});

test("a rate limit of a route replaces that of the instance", async () => {
  const Routes = [{ PathPrefix: "/bulk", RequestsPerSecond: 100 }];
  const RateLimits = { InstanceLevel: { RequestsPerSecond: 1, Routes } };
  const { send } = await worldOf(
    [{ Kind: "service-defaults", Name: "admin", RateLimits }],
    "allow",
  );
  const responses = ["/", "/", "/bulk"].map((path) => send("web", "admin", `GET ${path}`));
  expect(responses).toEqual(["200 admin", "429", "200 admin"]);
});

test("an ingress gateway serves its hosts as a source of intentions, also under default deny", async () => {
  const Services = [{ Name: "shop", Hosts: ["shop.example.com:8080"] }, { Name: "admin" }];
  const tls = { Enabled: true, CipherSuites: ["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"] };
  const Listeners = [
    { Port: 8080, Protocol: "http", Services },
    { Port: 8443, Protocol: "http", Services, TLS: tls },
  ];
  const { world } = await worldOf([
    ...[HTTP, SHOP, intentions("shop", allow("door"))],
    { Kind: "ingress-gateway", Name: "door", Listeners },
  ]);
  expect(world.response("GET /; host: shop.example.com:8080", 8080)).toBe("200 shop-v1");
  expect(world.response("GET /; host: shop.example.com", 8443, "shop.example.com")).toBe(
    "200 shop-v1",
  );
  expect(world.response("GET /; host: admin.ingress.consul", 8080)).toBe("403");
  expect(world.response("GET /; host: other.example.com", 8080)).toBe("404");
});

test("an API gateway prefers the longest path, and fails closed where a JWT was required", async () => {
  const rule = (Value: string, Name: string, Filters = {}) => ({
    Matches: [{ Path: { Match: "prefix", Value } }],
    Services: [{ Name }],
    Filters,
  });
  const JWT = { Providers: [{ Name: "okta" }] };
  const { world, lost } = await worldOf([
    ...[HTTP, SHOP, intentions("*", allow("door"))],
    {
      Kind: "api-gateway",
      Name: "door",
      Listeners: [
        { Name: "web", Port: 8080, Protocol: "http", Hostname: "*.example.com" },
        { Name: "private", Port: 8081, Protocol: "http", Default: { JWT } },
        { Name: "raw", Port: 8082, Protocol: "tcp" },
      ],
    },
    {
      Kind: "http-route",
      Name: "all",
      Hostnames: ["a.example.com", "b.example.org"],
      Parents: [{ Kind: "api-gateway", Name: "door" }],
      Rules: [rule("/", "shop"), rule("/adm", "admin"), rule("/secret", "shop", { JWT })],
    },
    { Kind: "tcp-route", Name: "raw", Parents: [{ Name: "door" }], Services: [{ Name: "admin" }] },
  ]);
  const get = (path: string, port = 8080, host = "a.example.com") =>
    world.response(`GET ${path}; host: ${host}`, port);
  expect([get("/"), get("/admin"), get("/secret")]).toEqual(["200 shop-v1", "200 admin", "403"]);
  expect(get("/", 8080, "b.example.org")).toBe("404");
  expect([get("/", 8081), get("/", 8082)]).toEqual(["nobody listens", "200 admin"]);
  expect(lost).toContain("refuses http-route/all Rules[2].Filters.JWT");
});

test("only permitted callers get a route to a service behind a terminating gateway", async () => {
  const Destination = { Addresses: ["10.0.0.2"], Port: 5432 };
  const { world, lost } = await worldOf([
    { Kind: "service-defaults", Name: "rds", Destination },
    { Kind: "terminating-gateway", Name: "out", Services: [{ Name: "rds" }] },
    intentions("rds", allow("web")),
  ]);
  let connections = 0;
  world.mesh.server.network.listen(5432, () => void connections++);
  const { services = [] } = world.mesh.client.plane.view?.snapshot ?? {};
  const name = services.find(({ host }) => host === "rds.0.destination.consul")?.name ?? "";
  const counts = ["batch", "web"].map((source) => {
    world.dialWithin(source, name, 5432).send("hello");
    world.mesh.clock.pass(200);
    return connections;
  });
  expect(counts).toEqual([0, 1]);
  expect(lost).toContain("opens service/rds");
});

test("an intention with a JWT requirement admits only its source with a matching token", async () => {
  const [signer, forger] = await Promise.all([Signer.make("ES256"), Signer.make("ES256")]);
  const VerifyClaims = [{ Path: ["perms", "role"], Value: "admin" }];
  const JWKS = Buffer.from(keySetOf(signer)).toString("base64");
  const { resources } = await importEntries([
    { Kind: "jwt-provider", Name: "okta", Issuer: "okta", JSONWebKeySet: { Local: { JWKS } } },
    {
      ...intentions("server", {
        Name: "web",
        Permissions: [
          {
            Action: "allow",
            HTTP: { PathPrefix: "/admin" },
            JWT: { Providers: [{ Name: "okta", VerifyClaims }] },
          },
          { Action: "allow", HTTP: { PathPrefix: "/" } },
        ],
      }),
      JWT: { Providers: [{ Name: "okta" }] },
    },
  ]);
  const host = new DecisionHost([...(await resourcesOf("")), ...resources]);
  const send = async (from: string, path: string, role?: string, by = signer) => {
    const token =
      role && `; authorization: Bearer ${await by.sign({ iss: "okta", perms: { role } })}`;
    const row = { caller: from, request: `GET ${path}${token ?? ""}`, port: "", token: "-" };
    return host.outcomeOf(row as never, { tokens: new Map() } as never);
  };
  expect(await send("default/web", "/admin", "admin")).toBe("200");
  expect(await send("default/web", "/", "user")).toBe("200");
  expect(await send("default/web", "/admin", "user")).toBe("403");
  expect(await send("default/web", "/")).toBe("403");
  expect(await send("default/web", "/admin", "admin", forger)).toBe("401");
  for (const from of ["default/batch", "other/web", "plaintext"])
    expect(await send(from, "/admin", "admin")).toBe("403");
});
