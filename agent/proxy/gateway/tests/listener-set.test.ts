// Tests ListenerSets: which ones a Gateway accepts, conflicts between listeners, and routing to
// them.
import { describe, expect, test } from "bun:test";
import {
  expectResponses,
  gateway,
  HTTP,
  route,
  to,
  warningsOf,
} from "#test/support/gateway/gateway-api-yaml.ts";

const set = (
  listeners: string,
  { name = "team", more = "", parent = "name: public" } = {},
): string => `
apiVersion: gateway.networking.k8s.io/v1
kind: ListenerSet
metadata: { name: ${name}${more} }
spec: { parentRef: { ${parent} }, listeners: ${listeners} }
---
`;
const allowing = (from: string, listeners = HTTP): string =>
  gateway(listeners, `, allowedListeners: { namespaces: ${from} }`);
const SAME = "{ from: Same }";
const listener = (port: number, host = "", name = "own", protocol = "HTTP"): string =>
  `[{ name: ${name}, port: ${port}, protocol: ${protocol}${host && `, hostname: ${host}`} }]`;
const routeTo = (parent: string, app: string, name = "web", namespace = ""): string =>
  route(
    `{ parentRefs: [{ ${parent} }], rules: [{ ${to(app)} }] }`,
    `name: ${name}${namespace && `, namespace: ${namespace}`}`,
  );
const TO_SET = "kind: ListenerSet, name: team";
const REQUEST = "GET /; host: a.test";

describe("ListenerSets", () => {
  test("a route attaches to the Gateway's own listeners or to a set's, by its parent", () => {
    const yaml =
      allowing(SAME) +
      set(listener(8080)) +
      routeTo("name: public", "v1", "one") +
      routeTo(TO_SET, "v2", "two");
    expectResponses(yaml, [[REQUEST, "200 v1"]]);
    expectResponses(yaml, [[REQUEST, "200 v2"]], 8080);
    const alone = allowing(SAME) + set(listener(8080)) + routeTo("name: public", "v1");
    expectResponses(alone, [[REQUEST, "404"]], 8080);
    const other = yaml.replace(TO_SET, `${TO_SET}, sectionName: other`);
    expect(warningsOf(expectResponses(other, [[REQUEST, "404"]], 8080))).toEqual([
      "HTTPRoute default/two: spec.parentRefs[0].sectionName is other, and the listeners of ListenerSet default/team are own",
    ]);
  });

  test("only sets that `allowedListeners` permits are served", () => {
    const elsewhere = {
      more: ", namespace: elsewhere",
      parent: "name: public, namespace: default",
    };
    const responseFor = (gatewayYaml: string, options: Parameters<typeof set>[1] = {}) => {
      const namespace = options.more === undefined ? "" : "elsewhere";
      const grant = `
apiVersion: gateway.networking.k8s.io/v1
kind: ReferenceGrant
metadata: { name: allow }
spec:
  from: [{ group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: elsewhere }]
  to: [{ group: "", kind: Service }]
---
`;
      const routed = routeTo(TO_SET, "v1", "web", namespace);
      const crossNamespace = routed.replace("{ name: v1,", "{ name: v1, namespace: default,");
      const world = expectResponses(
        gatewayYaml + set(listener(8080), options) + crossNamespace + grant,
        [],
      );
      return [world.response(REQUEST, 8080), ...warningsOf(world)];
    };
    const NAME = "kubernetes.io/metadata.name";
    const selecting = (name: string): string =>
      `{ from: Selector, selector: { matchLabels: { ${NAME}: ${name} } } }`;
    expect(responseFor(allowing(SAME))).toEqual(["200 v1"]);
    expect(responseFor(allowing("{ from: All }"), elsewhere)).toEqual(["200 v1"]);
    expect(responseFor(allowing(selecting("elsewhere")), elsewhere)).toEqual(["200 v1"]);
    for (const [closed, options] of [
      [gateway(HTTP), {}],
      [allowing("{ from: None }"), {}],
      [allowing("{}"), {}],
      [allowing(SAME), elsewhere],
      [allowing(selecting("other")), elsewhere],
    ] as const) {
      const namespace = "more" in options ? "elsewhere" : "default";
      expect(responseFor(closed, options)).toEqual([
        "nobody listens",
        `ListenerSet ${namespace}/team: spec.parentRef names Gateway default/public, which accepts no ListenerSets from namespace ${namespace}: allow them in its allowedListeners`,
        `HTTPRoute ${namespace}/web: spec.parentRefs[0].name means ListenerSet ${namespace}/team of gateway.networking.k8s.io: no Gateway serves one`,
      ]);
    }
    expect(responseFor(allowing(SAME), { parent: "name: other" })[1]).toBe(
      "ListenerSet default/team: spec.parentRef.name means Gateway default/other: there is none",
    );
  });

  test("of conflicting listeners the Gateway's own wins, then the older set's, then the first by name", () => {
    const own = listener(80, "a.test");
    const first = set(own, { name: "a-team" }) + set(own, { name: "b-team" });
    const routes =
      routeTo("kind: ListenerSet, name: a-team", "v1", "one") +
      routeTo("kind: ListenerSet, name: b-team", "v2", "two");
    const world = expectResponses(allowing(SAME, listener(8080)) + first + routes, [
      [REQUEST, "200 v1"],
    ]);
    expect(warningsOf(world)).toContain(
      "ListenerSet default/b-team: spec.listeners[0] is not served: listener own of ListenerSet default/a-team has the same port, protocol and hostname",
    );
    const aged = world.resources.map((one) =>
      one.kind === "ListenerSet"
        ? {
            ...one,
            metadata: {
              ...one.metadata,
              creationTimestamp: one.metadata.name === "a-team" ? "2026-01-02" : "2026-01-01",
            },
          }
        : one,
    );
    world.use(aged);
    expect(world.response(REQUEST)).toBe("200 v2");
    const parent = routeTo("name: public", "v3", "three");
    expectResponses(allowing(SAME, own) + first + routes + parent, [[REQUEST, "200 v3"]]);
  });

  test("listeners of a Gateway and a set share a port by host, and accept routes of their own namespace", () => {
    const yaml =
      allowing(SAME, listener(80, "a.test")) +
      set(listener(80, "b.test")) +
      routeTo("name: public", "v1", "one") +
      routeTo(TO_SET, "v2", "two");
    expectResponses(yaml, [
      [REQUEST, "200 v1"],
      ["GET /; host: b.test", "200 v2"],
      ["GET /; host: c.test", "404"],
    ]);
    const crossNamespace = routeTo(`${TO_SET}, namespace: default`, "v2", "two", "elsewhere");
    const world = expectResponses(
      allowing(SAME) + set(listener(8080)) + crossNamespace,
      [[REQUEST, "404"]],
      8080,
    );
    expect(warningsOf(world)).toEqual([
      "HTTPRoute elsewhere/two: spec.parentRefs[0] names ListenerSet default/team, which accepts no routes from namespace elsewhere: allow them in allowedRoutes of its listener",
    ]);
  });

  test("a set needs its own ReferenceGrant for certificates in another namespace", () => {
    const secure = (namespace: string): string =>
      listener(443, "", "https", "HTTPS").replace(
        " }",
        `, tls: { certificateRefs: [{ name: shop, namespace: ${namespace} }] } }`,
      );
    const grant = (kind: string): string => `
apiVersion: gateway.networking.k8s.io/v1
kind: ReferenceGrant
metadata: { name: allow, namespace: certs }
spec: { from: [{ group: gateway.networking.k8s.io, kind: ${kind}, namespace: default }], to: [{ group: "", kind: Secret }] }
---
`;
    const responseFor = (namespace: string, more = "") =>
      expectResponses(
        allowing(SAME) + set(secure(namespace)) + routeTo(TO_SET, "v1") + more,
        [],
      ).response(REQUEST, 443, "a.test");
    expect(responseFor("default")).toBe("200 v1");
    expect(responseFor("certs")).toBe("nobody listens");
    expect(responseFor("certs", grant("Gateway"))).toBe("nobody listens");
    expect(responseFor("certs", grant("ListenerSet"))).toBe("200 v1");
  });

  test("an XListenerSet works as a ListenerSet, and routes can name it", () => {
    const older = "gateway.networking.x-k8s.io";
    const yaml =
      allowing(SAME) +
      set(listener(8080))
        .replace("gateway.networking.k8s.io/v1", `${older}/v1alpha1`)
        .replace("kind: ListenerSet", "kind: XListenerSet");
    const routed = routeTo(`group: ${older}, kind: XListenerSet, name: team`, "v1");
    expectResponses(yaml + routed, [[REQUEST, "200 v1"]], 8080);
  });
});
