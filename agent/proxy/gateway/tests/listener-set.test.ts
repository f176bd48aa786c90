// ListenerSets: whose listeners a Gateway takes, which of two alike holds, and what clients get there.
import { describe, expect, test } from "bun:test";
import {
  expectAnswers,
  gateway,
  HTTP,
  route,
  to,
  warningsOf,
} from "../../../../test/support/gateway/gateway-api-yaml.ts";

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
const taking = (from: string, listeners = HTTP): string =>
  gateway(listeners, `, allowedListeners: { namespaces: ${from} }`);
const SAME = "{ from: Same }";
const listener = (port: number, host = "", name = "own", protocol = "HTTP"): string =>
  `[{ name: ${name}, port: ${port}, protocol: ${protocol}${host && `, hostname: ${host}`} }]`;
const leads = (parent: string, app: string, name = "web", namespace = ""): string =>
  route(
    `{ parentRefs: [{ ${parent} }], rules: [{ ${to(app)} }] }`,
    `name: ${name}${namespace && `, namespace: ${namespace}`}`,
  );
const TO_SET = "kind: ListenerSet, name: team";
const ASKED = "GET /; host: a.test";

describe("ListenerSets", () => {
  test("a route names the Gateway for its own listeners, and the set for the set's", () => {
    const yaml =
      taking(SAME) +
      set(listener(8080)) +
      leads("name: public", "v1", "one") +
      leads(TO_SET, "v2", "two");
    expectAnswers(yaml, [[ASKED, "200 v1"]]);
    expectAnswers(yaml, [[ASKED, "200 v2"]], 8080);
    const alone = taking(SAME) + set(listener(8080)) + leads("name: public", "v1");
    expectAnswers(alone, [[ASKED, "404"]], 8080);
    const other = yaml.replace(TO_SET, `${TO_SET}, sectionName: other`);
    expect(warningsOf(expectAnswers(other, [[ASKED, "404"]], 8080))).toEqual([
      "HTTPRoute default/two: spec.parentRefs[0].sectionName is other, and the listeners of ListenerSet default/team are own",
    ]);
  });

  test("only sets that `allowedListeners` takes are served", () => {
    const elsewhere = {
      more: ", namespace: elsewhere",
      parent: "name: public, namespace: default",
    };
    const answer = (gatewayYaml: string, options: Parameters<typeof set>[1] = {}) => {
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
      const routed = leads(TO_SET, "v1", "web", namespace);
      const far = routed.replace("{ name: v1,", "{ name: v1, namespace: default,");
      const world = expectAnswers(gatewayYaml + set(listener(8080), options) + far + grant, []);
      return [world.answer(ASKED, 8080), ...warningsOf(world)];
    };
    const NAME = "kubernetes.io/metadata.name";
    const selecting = (name: string): string =>
      `{ from: Selector, selector: { matchLabels: { ${NAME}: ${name} } } }`;
    expect(answer(taking(SAME))).toEqual(["200 v1"]);
    expect(answer(taking("{ from: All }"), elsewhere)).toEqual(["200 v1"]);
    expect(answer(taking(selecting("elsewhere")), elsewhere)).toEqual(["200 v1"]);
    for (const [closed, options] of [
      [gateway(HTTP), {}],
      [taking("{ from: None }"), {}],
      [taking("{}"), {}],
      [taking(SAME), elsewhere],
      [taking(selecting("other")), elsewhere],
    ] as const) {
      const namespace = "more" in options ? "elsewhere" : "default";
      expect(answer(closed, options)).toEqual([
        "nobody listens",
        `ListenerSet ${namespace}/team: spec.parentRef names Gateway default/public, which takes no ListenerSets of namespace ${namespace}: say so in its allowedListeners`,
        `HTTPRoute ${namespace}/web: spec.parentRefs[0].name means ListenerSet ${namespace}/team of gateway.networking.k8s.io: no Gateway serves one`,
      ]);
    }
    expect(answer(taking(SAME), { parent: "name: other" })[1]).toBe(
      "ListenerSet default/team: spec.parentRef.name means Gateway default/other: there is none",
    );
  });

  test("of listeners alike the Gateway's own holds, then that of the older set, then the first by name", () => {
    const own = listener(80, "a.test");
    const first = set(own, { name: "a-team" }) + set(own, { name: "b-team" });
    const routes =
      leads("kind: ListenerSet, name: a-team", "v1", "one") +
      leads("kind: ListenerSet, name: b-team", "v2", "two");
    const world = expectAnswers(taking(SAME, listener(8080)) + first + routes, [[ASKED, "200 v1"]]);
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
    expect(world.answer(ASKED)).toBe("200 v2");
    const parent = leads("name: public", "v3", "three");
    expectAnswers(taking(SAME, own) + first + routes + parent, [[ASKED, "200 v3"]]);
  });

  test("listeners of several sets share a port by their hosts, and each takes routes of its own namespace", () => {
    const yaml =
      taking(SAME, listener(80, "a.test")) +
      set(listener(80, "b.test")) +
      leads("name: public", "v1", "one") +
      leads(TO_SET, "v2", "two");
    expectAnswers(yaml, [
      [ASKED, "200 v1"],
      ["GET /; host: b.test", "200 v2"],
      ["GET /; host: c.test", "404"],
    ]);
    const far = leads(`${TO_SET}, namespace: default`, "v2", "two", "elsewhere");
    const world = expectAnswers(taking(SAME) + set(listener(8080)) + far, [[ASKED, "404"]], 8080);
    expect(warningsOf(world)).toEqual([
      "HTTPRoute elsewhere/two: spec.parentRefs[0] names ListenerSet default/team, which takes no routes of namespace elsewhere: say so in allowedRoutes of its listener",
    ]);
  });

  test("a set's certificates are of its own namespace: the Gateway's ReferenceGrants do not count for it", () => {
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
    const answer = (namespace: string, more = "") =>
      expectAnswers(taking(SAME) + set(secure(namespace)) + leads(TO_SET, "v1") + more, []).answer(
        ASKED,
        443,
        "a.test",
      );
    expect(answer("default")).toBe("200 v1");
    expect(answer("certs")).toBe("nobody listens");
    expect(answer("certs", grant("Gateway"))).toBe("nobody listens");
    expect(answer("certs", grant("ListenerSet"))).toBe("200 v1");
  });

  test("an XListenerSet is one, and routes may name it so", () => {
    const older = "gateway.networking.x-k8s.io";
    const yaml =
      taking(SAME) +
      set(listener(8080))
        .replace("gateway.networking.k8s.io/v1", `${older}/v1alpha1`)
        .replace("kind: ListenerSet", "kind: XListenerSet");
    const routed = leads(`group: ${older}, kind: XListenerSet, name: team`, "v1");
    expectAnswers(yaml + routed, [[ASKED, "200 v1"]], 8080);
  });
});
