// Tests the login together with plug-ins, routes, error pages and compression.
import { expect, test } from "bun:test";
import { installPlugins } from "#agent/proxy/filters/plugins/filter.ts";
import { resource, valuesIn } from "#test/support/gateway/login-mesh.ts";
import { AT_GATEWAY, OidcWorld } from "#test/support/gateway/oidc-mesh.ts";
import { sandboxRuntime } from "#test/support/plugins/sandbox-runtime.ts";

const world = new OidcWorld();
const selector = AT_GATEWAY;

const REWRITE = `function envoy_on_request(handle)
  local headers = handle:headers()
  headers:replace(":path", headers:get("x-path") or headers:get(":path"))
  headers:replace(":authority", headers:get("x-host") or headers:get(":authority"))
end`;

test.each(["AUTHN", "AUTHZ", "STATS", undefined])(
  "a rewrite by a plug-in of phase %p avoids no login",
  async (phase) => {
    const gateway = await world.gateway();
    installPlugins(gateway.mesh.client.plane, await sandboxRuntime(gateway.mesh.clock));
    gateway.apply(
      world.policy({ to: [{ operation: { paths: ["/admin"] } }] }, "admin"),
      world.policy({ to: [{ operation: { hosts: ["wiki.test"], notPaths: ["/public/*"] } }] }),
      {
        ...resource("TrafficExtension", { selector, phase, lua: { inlineCode: REWRITE } }),
        apiVersion: "extensions.istio.io/v1alpha1",
      },
    );
    const jar = await gateway.logIn();
    const [intoLogin, outOfLogin] = phase === "AUTHN" ? [401, 403] : [403, 401];
    expect([
      await gateway.status("/public/a", undefined, "x-path: /a"),
      await gateway.status("/a", undefined, "host: other.test", "x-host: wiki.test"),
      await gateway.status("/a", jar, "x-path: /admin"),
      await gateway.status("/a", undefined, "x-host: wiki.internal"),
      await gateway.status("/a", jar, "x-path: /b"),
      await gateway.status("/public/a", undefined, "x-path: /public/b"),
    ]).toEqual([intoLogin, intoLogin, intoLogin, outOfLogin, 200, 200]);
  },
);

test("a route's headers do not make a refreshed cookie cacheable", async () => {
  const set = { "Cache-Control": "public", "cdn-cache-control": "max-age=60", "x-kept": "1" };
  const route = [{ destination: { host: "web.default.svc.cluster.local" } }];
  const http = [{ route, headers: { response: { set } } }];
  const gateway = await world.gateway(
    world.policy(),
    resource("VirtualService", { hosts: ["wiki.test"], gateways: ["main"], http }, "cached"),
  );
  const jar = await gateway.logIn();
  world.passMinutes(6);
  const { response } = await gateway.send("/", jar);
  expect(response.match(/.*(?:cache-control|x-kept).*/gi)).toEqual([
    "x-kept: 1",
    "cache-control: no-store",
  ]);
});

test("an error page keeps the headers of the login, also for an app's error", async () => {
  const pages = [{ statuses: [401, 500], body: "Log in", interceptErrors: true }];
  const gateway = await world.gateway(world.policy(), {
    ...resource("ErrorPage", { selector, pages }),
    apiVersion: "ironmesh.dev/v1",
  });
  gateway.respondWith("500 Error\r\ncontent-length: 0");
  const denied = await gateway.send("/");
  expect([denied.body, valuesIn(denied.response, "www-authenticate").length]).toEqual([
    "Log in",
    1,
  ]);
  const jar = await gateway.logIn();
  world.passMinutes(6);
  const { response, body } = await gateway.send("/", jar);
  expect(body).toBe("Log in");
  expect(valuesIn(response, "set-cookie")).toHaveLength(1);
});

test("a compressed response keeps the refreshed cookie", async () => {
  const gateway = await world.gateway(world.policy(), {
    ...resource("Compression", { selector }),
    apiVersion: "ironmesh.dev/v1",
  });
  gateway.respondWith(
    "200 OK\r\ncontent-type: text/css\r\ncontent-length: 4000",
    "a".repeat(4_000),
  );
  const jar = await gateway.logIn();
  world.passMinutes(6);
  const { response } = await gateway.send("/", jar, "accept-encoding: gzip");
  expect(valuesIn(response, "content-encoding")).toEqual(["gzip"]);
  expect(valuesIn(response, "set-cookie")).toHaveLength(1);
});
