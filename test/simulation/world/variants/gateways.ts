// Gateways, their routes, and what they do to responses (docs/reference/gateways.md).
import { expect } from "bun:test";
import { brotliDecompressSync, gunzipSync } from "node:zlib";
import type { Kind } from "#agent/api/kinds.ts";
import { AUTHORIZER_PORT, PORTS } from "#test/simulation/world/calls.ts";
import { OUTSIDE, type Place } from "#test/simulation/world/place.ts";
import {
  ALL,
  expectAccess,
  expectAfter,
  expectSpread,
  expectStatus,
  isEchoed,
} from "#test/simulation/world/trials/expectations.ts";
import type { Site, User } from "#test/simulation/world/trials/site.ts";
import { SPARE_PORT } from "#test/simulation/world/trials/site-app.ts";
import { is, isOnHttpPort, trialOnly, type Variants } from "#test/simulation/world/variant.ts";
import { edge, GUEST, gateway, gatewayRoute, resource, to, web } from "./documents.ts";
import { expectRoutes } from "./routing.ts";

const as = "gateway";
const GATEWAY_API = "gateway.networking.k8s.io";
const atGateway = (variants: Variants): Variants =>
  Object.fromEntries(
    Object.entries(variants).map(([name, one]) => [name, { needs: "gateway", ...one }]),
  );
const setHeader = (name: string, value: string) => ({
  type: "RequestHeaderModifier",
  requestHeaderModifier: { set: [{ name, value }] },
});
const named = (name: string, ...matches: object[]) => ({
  matches,
  filters: [setHeader("x-route", name)],
});
const onPath = (value: string, fields: object) => ({ matches: [{ path: { value } }], ...fields });

/** A route in the guests' namespace, from the site's gateway to the site's service. */
const guestRoute = ({ namespace }: Place) =>
  resource(
    "HTTPRoute",
    namespace,
    {
      parentRefs: [{ name: "web", namespace, sectionName: "http" }],
      rules: [
        {
          ...named("guest", { path: { value: "/guest" } }),
          backendRefs: [{ name: "web", namespace, port: PORTS.http }],
        },
      ],
    },
    { namespace: GUEST.namespace },
  );
const gatewayFor = (place: Place, namespaces: object) =>
  resource("KubernetesGateway", "web", {
    ...gateway(place),
    listeners: gateway(place).listeners.map((one) => ({ ...one, allowedRoutes: { namespaces } })),
  });
const GRANT = {
  from: [{ group: GATEWAY_API, kind: "HTTPRoute", namespace: GUEST.namespace }],
  to: [{ group: "", kind: "Service", name: "web" }],
};

/** The shortest ClientHello with this server name (RFC 8446, section 4.1.2). */
function clientHello(name: string): Buffer {
  const sized = (bytes: number, ...parts: Buffer[]): Buffer => {
    const all = Buffer.concat([Buffer.alloc(bytes), ...parts]);
    all.writeUIntBE(all.length - bytes, 0, bytes);
    return all;
  };
  const names = sized(2, Buffer.of(0), sized(2, Buffer.from(name)));
  const start = Buffer.of(3, 3, ...Buffer.alloc(32), 0, 0, 2, 0x13, 1, 1, 0);
  const hello = sized(3, start, sized(2, Buffer.of(0, 0), sized(2, names)));
  return Buffer.concat([Buffer.of(22, 3, 1), sized(2, Buffer.of(1), hello)]);
}

async function expectCompression(site: Site, as: User): Promise<void> {
  const get = (encodings: string, bytes = 5_000) =>
    site.request({ as, bytes, headers: { "accept-encoding": encodings } });
  for (const [encoding, accepted, decode] of [
    ["gzip", "gzip", gunzipSync],
    ["br", "gzip;q=0.5, br", brotliDecompressSync],
  ] as const) {
    const { headers, bytes, seen } = await get(accepted);
    expect(headers).toMatchObject({ "content-encoding": encoding });
    expect(`${decode(bytes)}`).toBe(`${seen?.body}`);
  }
  for (const { headers } of [await get("gzip", 500), await get("gzip;q=0"), await get("identity")])
    expect(headers).not.toHaveProperty("content-encoding");
}

const HTTP_ROUTES: Variants = {
  base: {
    spec: gatewayRoute("http"),
    async expects(site) {
      await expectSpread(site, ["v1", "v2"], { as });
      const forged = {
        "x-forwarded-client-cert": "URI=spiffe://a/sa/root",
        "x-envoy-internal": "true",
      };
      const { seen } = await site.request({ as, headers: forged });
      expect(seen?.headers).toMatchObject({
        "x-forwarded-for": OUTSIDE,
        "x-forwarded-proto": "http",
      });
      expect(seen?.headers["x-forwarded-client-cert"]).toMatch(/^By=[^,]*\/sa\/edge$/);
      expect(seen?.headers).not.toHaveProperty("x-envoy-internal");
    },
  },
  mirror: {
    spec: gatewayRoute("http", {
      filters: [
        {
          type: "RequestMirror",
          requestMirror: { backendRef: { name: "authorizer", port: AUTHORIZER_PORT } },
        },
      ],
    }),
    async expects(site) {
      // The mirror never responds to this path.
      const { copies, body } = await expectStatus(site, 200, { as, path: "/silent", bytes: 100 });
      await site.sleep(1_000);
      expect(copies.map((copy) => copy.body)).toEqual([body]);
    },
  },
  "no-match": {
    spec: gatewayRoute("http", onPath("/other", {})),
    async expects(site) {
      await expectStatus(site, 200, { as, path: "/other/a" });
      for (const path of ["/", "/others"]) await expectStatus(site, 404, { as, path });
    },
    breaks: (call) => is("gateway")(call) && isOnHttpPort(call),
  },
  header: {
    spec: gatewayRoute("http", { filters: [setHeader("x-edge", "1")] }),
    expects: async (site) => expect((await site.request({ as })).seen?.headers["x-edge"]).toBe("1"),
  },
  ...trialOnly({
    // The most specific match wins, whatever its resource and its position.
    "two-routes": {
      spec: gatewayRoute(
        "http",
        named("short", { path: { value: "/a" } }),
        named("header", { path: { value: "/a" }, headers: [{ name: "x-a", value: "1" }] }),
        named("method", { path: { value: "/a" }, method: "POST" }),
      ),
      with: () => [
        resource(
          "HTTPRoute",
          "younger",
          gatewayRoute(
            "http",
            named("long", { path: { value: "/a/b" } }),
            named("exact", { path: { type: "Exact", value: "/a/b" } }),
          ),
        ),
        resource("HTTPRoute", "wildcard", {
          ...gatewayRoute("http", named("host", { path: { value: "/" } })),
          hostnames: ["*.example"],
        }),
      ],
      expects: (site) =>
        expectRoutes(site, [
          ["short", { as, path: "/a/c" }],
          ["header", { as, path: "/a", headers: { "x-a": "1" } }],
          ["method", { as, path: "/a", bytes: 10, headers: { "x-a": "1" } }],
          ["long", { as, path: "/a/b/c" }],
          ["exact", { as, path: "/a/b" }],
          ["host", { as, path: "/a", authority: "a.example" }],
        ]),
    },
    filters: {
      spec: gatewayRoute(
        "http",
        onPath("/old", {
          filters: [
            {
              type: "URLRewrite",
              urlRewrite: { path: { type: "ReplacePrefixMatch", replacePrefixMatch: "/new" } },
            },
          ],
        }),
        onPath("/moved", {
          backendRefs: undefined,
          filters: [{ type: "RequestRedirect", requestRedirect: { hostname: "a.example" } }],
        }),
        onPath("/slow", { timeouts: { request: "2s" } }),
      ),
      async expects(site) {
        expect((await site.request({ as, path: "/old/a" })).seen?.path).toBe("/new/a");
        const { headers } = await expectStatus(site, 302, { as, path: "/moved" });
        expect(headers.location).toMatch(/^http:\/\/a\.example:\d+\/moved$/);
        const slow = await site.request({ as, path: "/slow", app: { afterMs: 9_000 } });
        expect(slow.status).toBe(504);
        expectAfter(slow.ms, 2_000);
      },
    },
    "without-grant": {
      spec: gatewayRoute("http"),
      with: (site) => [gatewayFor(site, { from: "All" }), guestRoute(site)],
      expects: (site) => expectStatus(site, 500, { as, path: "/guest" }),
    },
    "of-other-namespace": {
      spec: gatewayRoute("http"),
      with: (site) => [resource("ReferenceGrant", "web", GRANT), guestRoute(site)],
      expects: (site) => expectRoutes(site, [["none", { as, path: "/guest" }]]),
    },
  }),
};

export const GATEWAY_KINDS = {
  KubernetesGateway: atGateway({
    base: { spec: gateway, expects: (site) => expectAccess(site, { gateway: ALL }) },
  }),
  HTTPRoute: atGateway(HTTP_ROUTES),
  GRPCRoute: atGateway({
    base: {
      spec: gatewayRoute("grpc"),
      expects: (site) => expectSpread(site, ["v1", "v2"], { as, protocol: "grpc" }),
    },
    ...trialOnly({
      method: {
        spec: gatewayRoute("grpc", named("get", { method: { service: "a.B", method: "Get" } })),
        async expects(site) {
          await expectRoutes(site, [["get", { as, protocol: "grpc", path: "/a.B/Get" }]]);
          expect((await site.request({ as, protocol: "grpc", path: "/a.B/Put" })).grpcStatus).toBe(
            12,
          );
        },
      },
    }),
  }),
  TCPRoute: atGateway({
    base: {
      spec: gatewayRoute("tcp"),
      expects: async (site) =>
        expect(await (await site.tcp({ as })).send(200_000)).toStartWith("v"),
    },
  }),
  UDPRoute: atGateway({
    base: {
      spec: gatewayRoute("udp"),
      async expects(site) {
        const flow = await site.udp({ as });
        const version = await flow.send();
        expect(version).toStartWith("v");
        for (let i = 0; i < 6; i++) expect(await flow.send(1_000)).toBe(version);
      },
    },
  }),
  Gateway: atGateway({
    other: {
      spec: (place: Place) => ({
        selector: { app: "edge" },
        servers: [
          {
            port: { number: place.gatewayPort(SPARE_PORT), name: "http", protocol: "HTTP" },
            hosts: ["other.example"],
          },
        ],
      }),
      with: () => [
        resource("VirtualService", "other", {
          hosts: ["other.example"],
          gateways: ["web"],
          http: [
            { route: [{ destination: { ...to("v2").destination, port: { number: PORTS.http } } }] },
          ],
        }),
      ],
      async expects(site) {
        await expectSpread(site, ["v2"], { as, port: SPARE_PORT, authority: "other.example" });
        await expectStatus(site, 404, { as, port: SPARE_PORT });
      },
    },
  }),
  ListenerSet: atGateway(
    trialOnly({
      port: {
        spec: (place: Place) => ({
          parentRef: { name: "web" },
          listeners: [{ name: "more", port: place.gatewayPort(SPARE_PORT), protocol: "HTTP" }],
        }),
        with: (site) => [
          resource("KubernetesGateway", "web", {
            ...gateway(site),
            allowedListeners: { namespaces: { from: "Same" } },
          }),
          resource("HTTPRoute", "more", {
            ...gatewayRoute("http", named("more", { path: { value: "/" } })),
            parentRefs: [{ kind: "ListenerSet", name: "web" }],
          }),
        ],
        expects: (site) =>
          expectRoutes(site, [
            ["more", { as, port: SPARE_PORT }],
            ["none", { as }],
          ]),
      },
    }),
  ),
  TLSRoute: atGateway(
    trialOnly({
      passthrough: {
        spec: {
          ...gatewayRoute("tcp"),
          parentRefs: [{ name: "web", sectionName: "tls" }],
          hostnames: ["a.example"],
        },
        with: (site) => [
          resource("KubernetesGateway", "web", {
            ...gateway(site),
            listeners: [
              ...gateway(site).listeners,
              {
                name: "tls",
                port: site.gatewayPort(SPARE_PORT),
                protocol: "TLS",
                tls: { mode: "Passthrough" },
              },
            ],
          }),
        ],
        async expects(site) {
          const passes = async (name: string) =>
            isEchoed(
              await (await site.tcp({ as, port: SPARE_PORT })).sendExactly(clientHello(name)),
            );
          expect([await passes("a.example"), await passes("b.example")]).toEqual([true, false]);
        },
      },
    }),
  ),
  ReferenceGrant: atGateway(
    trialOnly({
      guests: {
        spec: GRANT,
        with: (site) => [gatewayFor(site, { from: "All" }), guestRoute(site)],
        expects: (site) => expectRoutes(site, [["guest", { as, path: "/guest" }]]),
      },
    }),
  ),
  // Its labels admit the site's own routes.
  Namespace: atGateway(
    trialOnly({
      labelled: {
        spec: {},
        with: (site) => [
          gatewayFor(site, {
            from: "Selector",
            selector: { matchLabels: { variant: "labelled" } },
          }),
          resource("ReferenceGrant", "web", GRANT),
          guestRoute(site),
        ],
        async expects(site) {
          const { seen } = await expectStatus(site, 200, { as, path: "/guest" });
          expect(seen?.headers).not.toHaveProperty("x-route");
        },
      },
    }),
  ),
  ErrorPage: atGateway({
    page: {
      spec: { ...edge, pages: [{ body: "unavailable" }] },
      async expects(site) {
        const own = await site.request({ as, bytes: 50, app: { status: 503 } });
        expect(own.body).toBe(`${own.seen?.body}`);
        for (const version of ["v1", "v2"] as const) await site.stopApp(version);
        expect((await expectStatus(site, 503, { as })).body).toBe("unavailable");
        for (const version of ["v1", "v2"] as const) site.startApp(version);
      },
    },
    ...trialOnly({
      intercept: {
        spec: {
          ...web,
          pages: [
            { statuses: [500], body: "html", interceptErrors: true },
            { statuses: [500], body: "{}", interceptErrors: true, contentType: "application/json" },
          ],
        },
        async expects(site) {
          const bodyOf = async (status: number, accept: string) =>
            (await site.request({ headers: { accept }, app: { status } })).body;
          expect(await bodyOf(500, "*/*")).toBe("html");
          expect(await bodyOf(500, "application/json")).toBe("{}");
          expect(await bodyOf(503, "*/*")).toBe("");
        },
      },
    }),
  }),
  Compression: {
    on: { spec: edge, needs: "gateway", expects: (site) => expectCompression(site, as) },
    "at-app": { spec: web, expects: (site) => expectCompression(site, "plaintext") },
  },
} satisfies Partial<Record<Kind, Variants>>;
