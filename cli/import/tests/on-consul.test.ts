// The import against a real Consul: its intention check, its discovery chain, its HCL parser, its ACLs and its TLS.

import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import fc from "fast-check";
import type { VirtualServiceSpec } from "#agent/api/networking/virtual-service.ts";
import { meshctl } from "#test/support/base/cli-terminal.ts";
import { isFullTier } from "#test/support/base/full-tier.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import {
  authorizerOf,
  l4Intentions,
  runImport,
  SERVICES,
} from "#test/support/policy/imported-mesh.ts";
import { testServerPem } from "#test/support/security/test-pki.ts";
import { consulExecutable, TestConsul } from "#test/support/server/consul.ts";

const RUNS = 150;
let directory: string;
const file = (name: string, text: string): string => {
  writeFileSync(join(directory, name), text);
  return join(directory, name);
};

let open: TestConsul;
let guarded: TestConsul;
beforeAll(async () => {
  if (!isFullTier) return;
  directory = mkdtempSync(join(tmpdir(), "ironmesh-import-"));
  const { certificatePem, keyPem } = await testServerPem(["consul.test"]);
  const tls = { certificate: file("tls.crt", certificatePem), key: file("tls.key", keyPem) };
  const config = { connect: { enabled: true } };
  [open, guarded] = await Promise.all([
    TestConsul.start({ config }),
    TestConsul.start({ config, hasAcl: true, tls }),
  ]);
});
afterAll(async () => {
  if (!isFullTier) return;
  await Promise.all([open.stop(), guarded.stop()]);
  rmSync(directory, { recursive: true });
});

const envOf = (consul: TestConsul) => ({
  CONSUL_HTTP_ADDR: consul.url.replace("http://", ""),
  CONSUL_HTTP_TOKEN: consul.managementToken ?? "",
});
const PAIRS = SERVICES.flatMap((source) => SERVICES.map((to) => [source, to] as const));

test.each(isFullTier ? ["allow", "deny"] : [])(
  "with the default %s, generated intentions decide as Consul's intention check does",
  async (verdict) => {
    const consul = verdict === "allow" ? open : guarded;
    const compare = async (intentions: readonly object[]): Promise<void> => {
      const made = await Promise.all(
        intentions.map((one) =>
          consul.request<{ ID: string }>("POST", "/v1/connect/intentions", {
            ...one,
            SourceType: "consul",
          }),
        ),
      );
      try {
        const { resources, err } = await runImport([], { env: envOf(consul) });
        const admits = authorizerOf(resources, SERVICES);
        for (const [source, to] of PAIRS) {
          const path = `/v1/connect/intentions/check?source=${source}&destination=${to}`;
          const { Allowed } = await consul.request<{ Allowed: boolean }>("GET", path);
          // The one listed loss: sidecars deny such a pair, although the check allows it.
          const isListed = verdict === "allow" && err.includes(`about ${source} => ${to},`);
          if (!(isListed && Allowed))
            expect([source, to, admits(source, to)]).toEqual([source, to, Allowed]);
        }
      } finally {
        await Promise.all(
          made.map(({ ID }) => consul.request("DELETE", `/v1/connect/intentions/${ID}`)),
        );
      }
    };
    await fc.assert(fc.asyncProperty(l4Intentions, compare), { numRuns: RUNS });
  },
);

if (isFullTier)
  test("a token that may hide intentions is reported, and a missing or wrong one stops the import", async () => {
    const rules = 'service "web" { policy = "read" } agent_prefix "" { policy = "read" }';
    const probe = 'service_prefix "ironmesh-import" { policy = "read" }';
    const weak = await guarded.tokenFor("weak", `${rules} ${probe}`);
    const run = (token: string) =>
      meshctl(["resource", "import", "consul"], {
        env: { ...envOf(guarded), CONSUL_HTTP_TOKEN: token },
      });
    const hidden = await run(weak);
    expect([hidden.exitCode, hidden.err]).toEqual([
      1,
      expect.stringMatching(/opens +ACL token|hides/),
    ]);
    for (const token of ["", "11111111-2222-3333-4444-555555555555"]) {
      const { exitCode, out, err } = await run(token);
      expect([exitCode, out]).toEqual([1, ""]);
      expect(err).toContain("set CONSUL_HTTP_TOKEN");
      expect(err).not.toContain("11111111");
    }
    const lie = await meshctl(["resource", "import", "consul", "--default-policy", "allow"], {
      env: envOf(guarded),
    });
    expect(lie.err).toContain("this Consul denies by default");
  });

if (isFullTier)
  test("TLS is verified according to Consul's environment variables, and the token may be in a file", async () => {
    const env = {
      CONSUL_HTTP_ADDR: guarded.httpsUrl.replace("https://", ""),
      CONSUL_HTTP_SSL: "true",
      CONSUL_HTTP_TOKEN_FILE: file("token", `${guarded.managementToken}\n`),
      CONSUL_CACERT: join(directory, "tls.crt"),
      CONSUL_TLS_SERVER_NAME: "consul.test",
    };
    const run = (changes: object) =>
      meshctl(["resource", "import", "consul"], { env: { ...env, ...changes } });
    expect((await run({})).out).toContain("name: consul.default");
    expect((await run({ CONSUL_CACERT: "" })).err).toMatch(/not trusted.*\nset CONSUL_CACERT/);
    expect((await run({ CONSUL_TLS_SERVER_NAME: "other.test" })).err).toContain("for another name");
    expect((await run({ CONSUL_HTTP_SSL_VERIFY: "false" })).exitCode).toBe(2);
  });

const SPLITTER = `
# Blocks, lists, both spellings and comments.
kind = "service-splitter"
Name = "shop" // the name
splits { weight = 33.33, service_subset = "v2" }
splits { weight = 16.67 }
/* The next one has a splitter of its own. */
splits {
  Weight  = 50
  Service = "old"
}
`;
const subset = (version: string) => ({ Filter: `Service.Meta.version == ${version}` });
const CHAIN = [
  { Kind: "proxy-defaults", Name: "global", Config: { protocol: "http" } },
  {
    Kind: "service-resolver",
    Name: "shop",
    DefaultSubset: "v1",
    ConnectTimeout: "1m30s",
    Subsets: { v1: subset("v1"), v2: subset("v2") },
  },
  { Kind: "service-resolver", Name: "alias", Redirect: { Service: "shop" } },
  {
    Kind: "service-splitter",
    Name: "old",
    Splits: [{ Weight: 99.8, Service: "alias" }, { Weight: 0.2 }],
  },
  {
    Kind: "service-router",
    Name: "front",
    Routes: ["shop", "alias", ""].map((Service) => ({
      Match: { HTTP: { PathPrefix: `/to/${Service}` } },
      Destination: { Service, RequestTimeout: "2s" },
    })),
  },
];

interface Chain {
  readonly StartNode: string;
  readonly Nodes: Record<
    string,
    {
      readonly Routes?: { NextNode: string }[];
      readonly Splits?: { Weight: number; NextNode: string }[];
      readonly Resolver?: { Target: string };
    }
  >;
  readonly Targets: Record<string, { Service: string; ServiceSubset?: string }>;
}

/** For each route: service, subset and weight in hundredths of a percent. */
function routesIn({ StartNode, Nodes, Targets }: Chain): string[][] {
  const targets = (node: string, weight = 100): string[] => {
    const { Splits, Resolver } = Nodes[node] ?? {};
    if (Splits !== undefined) return Splits.flatMap((one) => targets(one.NextNode, one.Weight));
    const { Service, ServiceSubset = "" } = Targets[Resolver?.Target ?? ""] ?? {};
    return [`${Service}.default.mesh ${ServiceSubset} ${Math.round(weight * 100)}`];
  };
  const routes = Nodes[StartNode]?.Routes ?? [{ NextNode: StartNode }];
  return routes.map(({ NextNode }) => targets(NextNode));
}

if (isFullTier)
  test("route targets match Consul's discovery chain, imported from its API or from files", async () => {
    for (const entry of CHAIN) await open.request("PUT", "/v1/config", entry);
    const hcl = file("shop.hcl", SPLITTER);
    // Consul 1.7 knows only one spelling of this field.
    const stored = file("stored.hcl", SPLITTER.replace("service_subset", "ServiceSubset"));
    const write = [consulExecutable(), "config", "write", `-http-addr=${open.url}`, stored];
    expect(await Bun.spawn(write, { stdout: "ignore" }).exited).toBe(0);
    const live = await runImport([], { env: envOf(open) });
    const files = ["-f", hcl, "-f", file("chain.json", JSON.stringify(CHAIN))];
    const filed = await runImport([...files, "--default-policy", "allow"], {});
    const rules = ({ resources }: typeof live) =>
      resources.filter((r) => r.kind !== "ServiceEntry");
    expect(rules(filed)).toEqual(rules(live));
    expect(live.exitCode).toBe(0);
    for (const name of ["front", "shop", "old", "alias"]) {
      const found = await open.request<{ Chain: Chain }>("GET", `/v1/discovery-chain/${name}`);
      const written = live.resources.find(
        ({ kind, metadata }) => kind === "VirtualService" && metadata.name === `consul-${name}`,
      )?.spec as VirtualServiceSpec;
      const ours = written.http?.map(({ route = [] }) =>
        route.map(
          ({ destination: to, weight = 10_000 }) => `${to.host} ${to.subset ?? ""} ${weight}`,
        ),
      );
      expect(ours).toEqual(routesIn(found.Chain));
    }
  });

if (isFullTier)
  test("a service with a sidecar needs an identity, and its upstreams on localhost are listed", async () => {
    const upstreams = [{ DestinationName: "db", LocalBindPort: 9191 }];
    await open.request("PUT", "/v1/catalog/register", {
      Node: "vm",
      Address: "10.0.0.9",
      Service: {
        Kind: "connect-proxy",
        Service: "web-sidecar-proxy",
        Port: 21_000,
        Proxy: { DestinationServiceName: "web", Upstreams: upstreams },
      },
    });
    const { resources, err } = await runImport([], { env: envOf(open) });
    expect(err).toContain("no agent listens on localhost:9191 for the upstream db");
    const admits = authorizerOf(resources, ["web", "plain"]);
    expect([admits("db", "web"), admits(undefined, "web")]).toEqual([true, false]);
    expect(admits(undefined, "plain")).toBe(true);
  });

if (isFullTier)
  test("a sidecar with a custom listener fails closed, and an upstream in another datacenter is listed as a loss", async () => {
    const Upstreams = [{ DestinationName: "db", Datacenter: "far", LocalBindPort: 9192 }];
    const Config = { envoy_public_listener_json: "{}" };
    await open.request("PUT", "/v1/catalog/register", {
      Node: "vm",
      Address: "10.0.0.9",
      Service: {
        Kind: "connect-proxy",
        Service: "pay-sidecar-proxy",
        Port: 21_001,
        Proxy: { DestinationServiceName: "pay", Upstreams, Config },
      },
    });
    const { resources, lost } = await runImport([], { env: envOf(open) });
    expect(authorizerOf(resources, ["pay"])("web", "pay")).toBe(false);
    expect(lost).toEqual(expect.arrayContaining(["refuses sidecar/pay", "refuses service/pay"]));
  });

if (isFullTier)
  test("every setting of a sidecar's registration is listed", async () => {
    const Config = { limits: { max_connections: 5 }, connect_timeout_ms: 100, envoy_odd: "x" };
    await open.request("PUT", "/v1/agent/service/register", {
      Kind: "connect-proxy",
      Name: "cart-sidecar-proxy",
      Port: 21_002,
      Weights: { Passing: 3, Warning: 1 },
      Proxy: {
        DestinationServiceName: "cart",
        DestinationServiceID: "cart-1",
        LocalServiceAddress: "127.0.0.1",
        LocalServicePort: 8080,
        Config: { protocol: "http", local_request_timeout_ms: 9 },
        Expose: { Checks: true },
        Upstreams: [{ DestinationName: "db", LocalBindPort: 9193, Config }],
      },
    });
    await eventually("Consul's catalog has the sidecar", async () =>
      JSON.stringify(await open.request("GET", "/v1/catalog/services")).includes("cart"),
    );
    const { lost } = await runImport([], { env: envOf(open) });
    expect(lost.filter((line) => line.includes("sidecar/cart"))).toEqual([
      "refuses sidecar/cart ServiceProxy.Expose",
      "differs sidecar/cart ServiceProxy.Config.local_request_timeout_ms",
      "differs sidecar/cart ServiceProxy.Upstreams[0].Config.connect_timeout_ms",
      "differs sidecar/cart ServiceProxy.Upstreams[0].Config.envoy_odd",
      "differs sidecar/cart ServiceProxy.Upstreams[0].Config.limits",
      "differs sidecar/cart ServiceWeights",
      "todo sidecar/cart ServiceProxy.Config.protocol",
    ]);
  });
