// Who may call: mTLS, authorization and end users' tokens (docs/tasks/policies.md, docs/tasks/end-users.md).
import { expect } from "bun:test";
import { PORTS } from "#test/simulation/world/calls.ts";
import { OUTSIDE, type Place } from "#test/simulation/world/place.ts";
import { ISSUER, JWKS, signToken } from "#test/simulation/world/traffic/fields.ts";
import {
  ALL,
  expectAccess,
  expectStatus,
  readMetric,
} from "#test/simulation/world/trials/expectations.ts";
import { readStatus } from "#test/simulation/world/trials/operation.ts";
import type { Request, Site } from "#test/simulation/world/trials/site.ts";
import {
  hasLargeHeader,
  is,
  isAdmin,
  isOnHttpPort,
  trialOnly,
  type Variants,
} from "#test/simulation/world/variant.ts";
import { GUEST, ROOT_NAMESPACE, resource, web } from "./documents.ts";

const principals = ({ namespace }: Place, ...users: string[]) => [
  { source: { principals: users.map((user) => `*/ns/${namespace}/sa/${user}`) } },
];
const deny = (...rules: object[]) => ({ ...web, action: "DENY", rules });
const denyRequests = (
  place: Place,
  operation: object,
  ports = [PORTS.http, PORTS.grpc],
  rule = {},
) =>
  deny({
    to: [{ operation: { ...operation, ports: ports.map((port) => `${place.appPort(port)}`) } }],
    ...rule,
  });
const onPath = (path: string, rule: object) => ({
  to: [{ operation: { paths: [path] } }],
  ...rule,
});
const bearer = (claims: object, isForged = false) => ({
  headers: { authorization: `Bearer ${signToken(claims, isForged)}` },
});

async function expectVerdicts(site: Site, allowed: Request[], denied: Request[]): Promise<void> {
  for (const request of allowed) await expectStatus(site, 200, request);
  for (const request of denied) await expectStatus(site, 403, request);
}

export const PEER_AUTHENTICATIONS: Variants = {
  strict: {
    spec: { ...web, mtls: { mode: "STRICT" } },
    expects: (site) => expectAccess(site, { alice: ALL, plaintext: "" }),
    isStrict: true,
    denies: is("plaintext"),
  },
  // A selector precedes the namespace's default.
  permissive: {
    spec: { ...web, mtls: { mode: "PERMISSIVE" } },
    with: () => [resource("PeerAuthentication", "all", { mtls: { mode: "STRICT" } })],
    async expects(site) {
      await expectAccess(site, { alice: ALL, plaintext: ALL });
      const headers = { "x-forwarded-client-cert": "URI=spiffe://a/sa/root" };
      const identityOf = async (as: "bob" | "plaintext") =>
        (await site.request({ as, headers })).seen?.headers["x-forwarded-client-cert"];
      expect(await identityOf("plaintext")).toBeUndefined();
      const prefix = `spiffe://mesh.local/ns/${site.namespace}/sa`;
      expect(await identityOf("bob")).toBe(`By=${prefix}/web;URI=${prefix}/bob`);
    },
  },
  "one-port": {
    spec: (place: Place) => ({
      ...web,
      mtls: { mode: "PERMISSIVE" },
      portLevelMtls: { [place.appPort(PORTS.http)]: { mode: "STRICT" } },
    }),
    expects: (site) => expectAccess(site, { alice: ALL, plaintext: "grpc tcp udp" }),
    denies: (call) => is("plaintext")(call) && isOnHttpPort(call),
  },
  ...trialOnly({
    inherited: {
      spec: (place: Place) => ({
        ...web,
        portLevelMtls: { [place.appPort(PORTS.tcp)]: { mode: "PERMISSIVE" } },
      }),
      with: () => [resource("PeerAuthentication", "all", { mtls: { mode: "STRICT" } })],
      expects: (site) => expectAccess(site, { guest: ALL, plaintext: "tcp" }),
    },
    disabled: {
      spec: { ...web, mtls: { mode: "DISABLE" } },
      async expects(site) {
        await expectAccess(site, { alice: ALL });
        expect(site.hasSentPlaintext).toBe(true);
        site.allowsPlaintext = true;
      },
    },
  }),
};

const COMBINED_POLICIES: Variants = {
  "allow-nothing": {
    spec: web,
    async expects(site) {
      await expectAccess(site, { alice: "", plaintext: "" });
      await site.during(site.sleep(22_000), 1_000);
      const { problems } = await readStatus(site);
      expect(problems.filter(({ place }) => place === `${site.namespace}/web`)).toContainEqual(
        expect.objectContaining({
          severity: "error",
          code: "traffic_denied",
          reason: "authorization",
        }),
      );
    },
  },
  // Any ALLOW admits, and a DENY precedes them all.
  "three-policies": {
    spec: (place: Place) => ({ ...web, rules: [{ from: principals(place, "alice", "bob") }] }),
    with: (site) => [
      resource("AuthorizationPolicy", "guests", {
        rules: [{ from: [{ source: { namespaces: [GUEST.namespace] } }] }],
      }),
      resource("AuthorizationPolicy", "no-bob", deny({ from: principals(site, "bob") })),
      resource("AuthorizationPolicy", "of-another-app", {
        ...deny({}),
        selector: { matchLabels: { app: "web", version: "v9" } },
      }),
    ],
    expects: (site) => expectAccess(site, { alice: ALL, guest: ALL, bob: "", plaintext: "" }),
  },
  // Only the root namespace's policies reach into other namespaces.
  "other-namespaces": {
    spec: { ...web, rules: [{}] },
    with: (site) =>
      Object.entries({ [ROOT_NAMESPACE]: "bob", [GUEST.namespace]: "alice" }).map(
        ([namespace, user]) =>
          resource("AuthorizationPolicy", site.namespace, deny({ from: principals(site, user) }), {
            namespace,
          }),
      ),
    expects: (site) => expectAccess(site, { alice: ALL, bob: "" }),
  },
  // A client without an identity is none of the exceptions.
  "deny-all-but-bob": {
    spec: deny({ from: [{ source: { notPrincipals: ["*/sa/bob"] } }] }),
    expects: (site) => expectAccess(site, { bob: ALL, alice: "", plaintext: "" }),
  },
  // Opaque traffic has no method, so such a rule denies all of it, and allows none of it.
  "deny-without-ports": {
    spec: deny({ to: [{ operation: { methods: ["DELETE"] } }] }),
    expects: (site) => expectAccess(site, { alice: "http grpc" }),
  },
  conditions: {
    spec: ({ namespace }: Place) => ({
      ...web,
      rules: [
        { to: [{ operation: { paths: ["/open/*", "*.css"], notPaths: ["/open/secret"] } }] },
        { to: [{ operation: { paths: ["/users/{*}/name"], notMethods: ["DELETE"] } }] },
        onPath("/not-bob", { from: [{ source: { notPrincipals: ["*/sa/bob"] } }] }),
        onPath("/others", { from: [{ source: { notNamespaces: [namespace] } }] }),
        onPath("/outside", { from: [{ source: { ipBlocks: ["198.18.0.0/24"] } }] }),
        onPath("/headers", {
          when: [
            { key: "request.headers[x-a]", values: ["1", "2"] },
            { key: "request.headers[x-b]", notValues: ["no*"] },
          ],
        }),
      ],
    }),
    async expects(site) {
      const allowed = ["/open/a", "/a.css?b", "/users/1/name", "/not-bob"];
      const denied = ["/open", "/open/secret", "/open/../a", "/a.css/b", "/users/1/2/name"];
      await expectVerdicts(
        site,
        [
          ...allowed.map((path) => ({ path })),
          { path: "/others", as: "guest" },
          { path: "/outside", as: "plaintext" },
          { path: "/headers", headers: { "x-a": "2", "x-b": "yes" } },
        ],
        [
          ...[...denied, "/others", "/outside", "/headers"].map((path) => ({ path })),
          { path: "/users/1/name", method: "DELETE" },
          { path: "/not-bob", as: "bob" },
          { path: "/headers", headers: { "x-a": "1", "x-b": "nope" } },
        ],
      );
      expect(await site.dial()).not.toStartWith("v");
    },
  },
};

export const AUTHORIZATION_POLICIES: Variants = {
  "deny-bob": {
    spec: (place: Place) => deny({ from: principals(place, "bob") }),
    async expects(site) {
      await expectAccess(site, { alice: ALL, bob: "", plaintext: ALL });
      await expectStatus(site, 403, { as: "bob" });
      expect((await site.request({ as: "bob", protocol: "grpc" })).grpcStatus).toBe(7);
      // The destination's address leads to the same policy.
      const direct = { to: site.machineOf("v1").address, port: site.appPort(PORTS.http) };
      await expectVerdicts(site, [direct], [{ ...direct, as: "bob" }]);
      expect(await readMetric(site, ["v1", "v2"], "ironmesh_requests_denied_total")).toBe(5);
    },
    denies: is("bob"),
  },
  "allow-bob": {
    spec: (place: Place) => ({ ...web, rules: [{ from: principals(place, "bob", "edge") }] }),
    expects: (site) => expectAccess(site, { bob: ALL, alice: "", guest: "", plaintext: "" }),
    denies: (call) => is("alice")(call) || is("plaintext")(call),
  },
  "deny-post": {
    spec: (place: Place) => denyRequests(place, { methods: ["POST"] }, [PORTS.http]),
    async expects(site) {
      await expectAccess(site, { alice: "grpc tcp udp" });
      await expectVerdicts(site, [{}], [{ bytes: 10, protocol: "h2c" }]);
    },
    denies: (call) =>
      isOnHttpPort(call) && call.method === "POST" && call.flow.transport !== "stream",
  },
  "deny-path": {
    spec: (place: Place) => denyRequests(place, { paths: ["/admin"] }),
    // docs/reference/policies.md#readings-of-a-request
    expects: (site) =>
      expectVerdicts(
        site,
        ["/admins", "/a/admin"].map((path) => ({ path })),
        [
          "/admin",
          "/admin?a",
          "/admin/",
          "/Admin",
          "/a/../admin",
          "/%61dmin",
          "//admin",
          "/admin;a",
        ].map((path) => ({ path })),
      ),
    denies: isAdmin,
  },
  "deny-host": {
    spec: (place: Place) =>
      denyRequests(place, {
        hosts: ["mesh", "svc.cluster.local"].map((end) => `web.${place.namespace}.${end}`),
      }),
    expects: (site) =>
      expectVerdicts(
        site,
        [{ authority: "web" }],
        [{}, { authority: `WEB.${site.namespace}.mesh` }],
      ),
    denies: ({ flow }) =>
      /mesh|local/.test(flow.name) && ["http", "grpc"].includes(flow.client.protocol),
  },
  "deny-address": {
    spec: deny({ from: [{ source: { ipBlocks: [OUTSIDE] } }] }),
    expects: (site) => expectAccess(site, { alice: ALL, plaintext: "" }),
    denies: is("plaintext"),
  },
  custom: {
    spec: (place: Place) => ({
      ...denyRequests(place, {}, [PORTS.http]),
      action: "CUSTOM",
      provider: { name: `app-${place.namespace}` },
    }),
    needs: "providers",
    async expects(site) {
      const authorized = { headers: { "x-authorized": "yes" } };
      const result = await site.request({ bytes: 2_000, headers: { "x-authorized": "forged" } });
      expect(result).toMatchObject({ ...authorized, status: 200, seen: authorized });
      expect(result.copies.map(({ body }) => body)).toEqual([result.body.slice(0, 1_024)]);
      // A failed check denies too.
      await expectVerdicts(site, [], [{ path: "/admin" }, { path: "/broken" }]);
    },
    denies: (call) => isAdmin(call) && isOnHttpPort(call),
    timesOut: true,
    usesSubsets: true,
  },
  audit: {
    spec: { ...web, action: "AUDIT", rules: [{}] },
    async expects(site) {
      await expectVerdicts(site, [{}, {}], []);
      expect(await readMetric(site, ["v1", "v2"], "ironmesh_audited_total")).toBe(2);
    },
  },
  "dry-run": {
    spec: web,
    annotations: { "istio.io/dry-run": "true" },
    async expects(site) {
      await expectVerdicts(site, [{}, {}], []);
      expect(await readMetric(site, ["v1", "v2"], "ironmesh_dry_run_total")).toBe(2);
    },
  },
  "allow-namespace": {
    spec: ({ namespace }: Place) => ({
      ...web,
      rules: [{ from: [{ source: { namespaces: [`${namespace.slice(0, 3)}*`] } }] }],
    }),
    expects: (site) => expectAccess(site, { alice: ALL, guest: "", plaintext: "" }),
    denies: is("plaintext"),
  },
  "deny-header": {
    spec: (place: Place) =>
      denyRequests(place, {}, undefined, {
        when: [{ key: "request.headers[X-Large]", values: ["*"] }],
      }),
    expects: (site) =>
      expectVerdicts(site, [{}], [{ headers: { "x-large": "1" } }, { headers: { x_large: "1" } }]),
    denies: hasLargeHeader,
  },
  "of-service": {
    spec: ({ namespace }: Place) => ({
      targetRefs: [{ kind: "Service", name: "web" }],
      action: "DENY",
      rules: [{ from: [{ source: { serviceAccounts: [`${namespace}/bob`] } }] }],
    }),
    expects: (site) => expectAccess(site, { alice: ALL, bob: "" }),
    denies: is("bob"),
  },
  ...trialOnly(COMBINED_POLICIES),
};

const keys = {
  issuer: ISSUER,
  audiences: ["web"],
  jwks: JWKS,
  outputClaimToHeaders: [{ header: "x-user", claim: "sub" }],
};

export const REQUEST_AUTHENTICATIONS: Variants = {
  unreachable: {
    spec: { ...web, jwtRules: [{ issuer: ISSUER, jwksUri: "https://198.18.9.1/keys" }] },
    async expects(site) {
      await expectStatus(site, 200, {});
      await expectStatus(site, 401, bearer({}));
    },
    denies: ({ behavior }) => behavior === "invalid-token",
    breaks: ({ behavior }) => behavior === "valid-token",
    waits: ({ behavior }) => behavior === "valid-token" || behavior === "invalid-token",
  },
  keys: {
    spec: { ...web, jwtRules: [keys] },
    async expects(site) {
      const { seen } = await expectStatus(site, 200, bearer({}));
      expect([seen?.headers["x-user"], seen?.headers.authorization]).toEqual(["ann", undefined]);
      const forged = await expectStatus(site, 200, { headers: { "x-user": "root" } });
      expect(forged.seen?.headers).not.toHaveProperty("x-user");
      await expectStatus(site, 401, bearer({}, true));
      await expectStatus(site, 403, bearer({ aud: "other" }));
      for (const flaw of [{ exp: 1 }, { nbf: 3.9e9 }, { iss: "other.example" }])
        await expectStatus(site, 401, bearer(flaw));
    },
    denies: ({ behavior }) => behavior === "invalid-token",
  },
  ...trialOnly({
    claims: {
      spec: { ...web, jwtRules: [{ ...keys, forwardOriginalToken: true }] },
      with: () => [
        resource("AuthorizationPolicy", "web", {
          ...web,
          rules: [
            onPath("/", { from: [{ source: { requestPrincipals: [`${ISSUER}/ann`] } }] }),
            onPath("/ops", { when: [{ key: "request.auth.claims[groups]", values: ["ops"] }] }),
          ],
        }),
      ],
      async expects(site) {
        await expectVerdicts(
          site,
          [
            { path: `/?access_token=${signToken({})}` },
            { path: "/ops", ...bearer({ groups: ["a", "ops"] }) },
          ],
          [{}, bearer({ sub: "bob" }), { path: "/ops", ...bearer({ groups: ["a"] }) }],
        );
        // A token that an agent has verified still expires, after a minute for clock skew.
        const brief = bearer({ exp: Math.floor(site.machineOf("v1").wallMs / 1_000) - 50 });
        for (const { seen } of await site.repeat(6, brief)) expect(seen).toMatchObject(brief);
        await site.sleep(15_000);
        for (let i = 0; i < 4; i++) await expectStatus(site, 401, brief);
      },
    },
  }),
};

export const POLICY_TESTS: Variants = trialOnly({
  "alice-passes": {
    spec: { cases: [{ from: "alice", to: "web", port: PORTS.http, expect: "ALLOW" }] },
    async expects(site) {
      const file = site.write([resource("AuthorizationPolicy", "web", web)]);
      const { status, err } = await site.mesh.meshctl(`apply -f ${file} --now --yes`);
      expect([status, err]).toEqual([1, expect.stringContaining("PolicyTest")]);
      await expectStatus(site, 200, {});
    },
  },
});
