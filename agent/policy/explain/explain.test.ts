// Tests explanations of authorization results, and the policy edits that they suggest.
import { describe, expect, test } from "bun:test";
import { checkResource } from "#agent/api/parse-resource.ts";
import type { AuthorizationPolicySpec } from "#agent/api/security/security.ts";
import {
  CURL,
  explainQuery,
  OPAQUE,
  PAGE,
  PLAINTEXT_CLIENT,
  PORT,
  type Policies,
  request,
  STRICT,
  workloadWith,
} from "#test/support/policy/policy-calls.ts";
import { explain } from "./explain.ts";

const ONLY_PAGE: Policies = {
  "default/only-page": {
    rules: [
      {
        from: [{ source: { principals: ["*/sa/productpage"] } }],
        to: [{ operation: { methods: ["GET"] } }],
      },
    ],
  },
};

describe("the first failing clause and the suggested edit", () => {
  test("for a wrong caller, the principal is named and suggested", () => {
    const found = explain(workloadWith(ONLY_PAGE), PORT, explainQuery(CURL));
    expect(found.verdict).toBe("denied");
    expect(found.reason).toBe(
      "AuthorizationPolicy default/only-page does not allow it: no rule matches",
    );
    expect(found.steps.map(({ kind, name, outcome }) => [kind, name, outcome])).toEqual([
      ["PeerAuthentication", undefined, "passes"],
      ["AuthorizationPolicy", "default/only-page", "no_match"],
    ]);
    expect(found.steps[1]?.rules).toEqual([
      {
        path: "spec.rules[0]",
        outcome: "no_match",
        clauses: [
          {
            path: "from[0].source.principals",
            patterns: ["*/sa/productpage"],
            omitted: 0,
            actual: "lab/ns/shop/sa/curl",
          },
        ],
      },
    ]);
    expect(found.admit).toEqual([
      {
        kind: "AuthorizationPolicy",
        name: "default/only-page",
        edit: "add",
        path: "spec.rules[0].from[0].source.principals",
        value: "lab/ns/shop/sa/curl",
        widens: "this client, to everything that spec.rules[0] allows",
      },
    ]);
  });

  test("for a wrong method, that method is suggested", () => {
    const found = explain(
      workloadWith(ONLY_PAGE),
      PORT,
      explainQuery(PAGE, request({ method: "POST" })),
    );
    expect(found.steps[1]?.rules[0]?.clauses).toEqual([
      { path: "to[0].operation.methods", patterns: ["GET"], omitted: 0, actual: "POST" },
    ]);
    expect(found.admit.map(({ path, value }) => [path, value])).toEqual([
      ["spec.rules[0].to[0].operation.methods", "POST"],
    ]);
  });

  test("for a wrong caller and method, a new narrow rule is suggested", () => {
    const found = explain(
      workloadWith(ONLY_PAGE),
      PORT,
      explainQuery(CURL, request({ method: "POST" })),
    );
    expect(found.admit).toEqual([
      {
        kind: "AuthorizationPolicy",
        name: "default/only-page",
        edit: "add",
        path: "spec.rules",
        value: {
          from: [{ source: { principals: ["lab/ns/shop/sa/curl"] } }],
          to: [{ operation: { methods: ["POST"], paths: ["/reviews/1"] } }],
        },
      },
    ]);
  });

  test("for a DENY match, an exception and the missing ALLOW are suggested", () => {
    const policies: Policies = {
      ...ONLY_PAGE,
      "default/no-shop": {
        action: "DENY",
        rules: [{ from: [{ source: { namespaces: ["shop"] } }] }],
      },
    };
    const found = explain(workloadWith(policies), PORT, explainQuery(CURL));
    expect(found.reason).toBe(
      "AuthorizationPolicy default/no-shop denies it: spec.rules[0] matches",
    );
    expect(found.admit.map(({ name, path, value }) => [name, path, value])).toEqual([
      ["default/no-shop", "spec.rules[0].from[0].source.notPrincipals", "lab/ns/shop/sa/curl"],
      ["default/only-page", "spec.rules[0].from[0].source.principals", "lab/ns/shop/sa/curl"],
    ]);
  });

  test.each([{ principals: ["lab/ns/shop/sa/curl"] }, { serviceAccounts: ["shop/curl"] }])(
    "for a DENY of only %j, its removal is suggested, because an exception would be invalid",
    (source) => {
      const rules = [{ from: [{ source: source as object }] }];
      const workload = workloadWith({ "default/no-curl": { action: "DENY", rules } });
      expect(explain(workload, PORT, explainQuery(CURL))).toMatchObject({
        admit: [],
        notes: [expect.stringContaining("from[0] denies only this client: remove")],
      });
    },
  );

  test("for plaintext under STRICT, the resource is named and a port exception is suggested", () => {
    const found = explain(workloadWith({}), STRICT, explainQuery(PLAINTEXT_CLIENT));
    expect(found.reason).toBe(
      "PeerAuthentication istio-system/default is STRICT, and the client uses plaintext",
    );
    expect(found.steps[0]).toMatchObject({ setting: "STRICT", outcome: "denies" });
    const [change] = found.admit;
    expect(change).toMatchObject({ edit: "create", name: "default/reviews-v1-permissive" });
    expect(checkResource(change?.value).problems).toEqual([]);
    expect(found.notes).toEqual([expect.stringContaining("give the client an identity")]);
    expect(explain(workloadWith({}), STRICT, explainQuery(CURL)).verdict).toBe("allowed");
  });

  test("a condition names its header, and is widened by that value alone", () => {
    const policies: Policies = {
      "default/blue": {
        rules: [{ when: [{ key: "request.headers[X-Team]", values: ["blue"] }] }],
      },
    };
    const red = explain(
      workloadWith(policies),
      PORT,
      explainQuery(PAGE, request({ headers: { "x-team": "red" } })),
    );
    expect(red.steps[1]?.rules[0]?.clauses).toEqual([
      {
        path: "when[0].values of request.headers[x-team]",
        patterns: ["blue"],
        omitted: 0,
        actual: "red",
      },
    ]);
    expect(red.admit.map(({ path, value }) => [path, value])).toEqual([
      ["spec.rules[0].when[0].values", "red"],
    ]);
    const none = explain(workloadWith(policies), PORT, explainQuery(PAGE));
    expect(none.steps[1]?.rules[0]?.clauses[0]?.actual).toBe("no such header");
    expect(none.admit[0]?.path).toBe("spec.rules");
  });

  test("an unrecorded value is not guessed", () => {
    const policies: Policies = {
      "default/token": {
        rules: [{ when: [{ key: "request.headers[x-token]", values: ["s3cret"] }] }],
      },
    };
    const input = explainQuery(PAGE, request(), ["x-token"]);
    const found = explain(workloadWith(policies), PORT, input);
    expect(found.steps[1]).toMatchObject({ outcome: "unknown" });
    expect(found.steps[1]?.rules[0]?.clauses[0]?.actual).toBe("a value that was not recorded");
    expect(found.admit[0]?.path).toBe("spec.rules");
  });

  test("no edit is suggested for a path or method that would be read as a pattern", () => {
    for (const input of [
      request({ method: "PUT", path: "/*" }),
      request({ method: "*" }),
      request({ method: "PUT", path: "/{**}" }),
    ]) {
      const { admit, notes } = explain(workloadWith(ONLY_PAGE), PORT, explainQuery(CURL, input));
      expect(admit).toEqual([]);
      expect(notes).toEqual([expect.stringContaining("would read it as a pattern")]);
    }
  });

  test("a truncated list of policies includes the deciding one", () => {
    const many = Array.from({ length: 200 }, (_, i): [string, AuthorizationPolicySpec] => [
      `default/p${i}`,
      {
        action: "DENY",
        rules: [{ from: [{ source: { namespaces: [i === 199 ? "shop" : "x"] } }] }],
      },
    ]);
    const { steps, reason, notes } = explain(
      workloadWith(Object.fromEntries(many)),
      PORT,
      explainQuery(CURL),
    );
    expect(reason).toBe("AuthorizationPolicy default/p199 denies it: spec.rules[0] matches");
    expect(steps.at(-1)).toMatchObject({ name: "default/p199", outcome: "denies" });
    expect(steps.at(-1)?.rules).toHaveLength(1);
    expect(notes).toContain("136 further policies are not shown");
  });

  test("a condition on SNI names the requested server name, and is widened by it alone", () => {
    const named: Policies = {
      "default/names": { rules: [{ when: [{ key: "connection.sni", values: ["a.example"] }] }] },
    };
    const found = explain(workloadWith(named), PORT, explainQuery(PAGE, OPAQUE));
    expect(found.verdict).toBe("denied");
    expect(found.steps[1]?.rules[0]?.clauses).toEqual([
      {
        path: "when[0].values of connection.sni",
        patterns: ["a.example"],
        omitted: 0,
        actual: "blue",
      },
    ]);
    expect(found.admit.map(({ path, value }) => [path, value])).toEqual([
      ["spec.rules[0].when[0].values", "blue"],
    ]);
    const nameless = { ...explainQuery(PAGE, OPAQUE), serverName: undefined };
    const refused = explain(workloadWith(named), PORT, nameless);
    expect(refused.steps[1]?.rules[0]?.clauses[0]?.actual).toBe("no server name");
  });

  test("for an opaque connection, the clause that needs HTTP is named", () => {
    const found = explain(workloadWith(ONLY_PAGE), PORT, explainQuery(PAGE, OPAQUE));
    expect(found.steps[1]?.rules[0]?.clauses[0]?.actual).toBe("no HTTP");
    expect(found.admit[0]?.value).toEqual({
      from: [{ source: { principals: ["lab/ns/default/sa/productpage"] } }],
      to: [{ operation: { ports: ["9080"] } }],
    });
  });
});

describe("policies with ext_authz", () => {
  const customPolicy = (name: string): AuthorizationPolicySpec => ({
    action: "CUSTOM",
    provider: { name },
    rules: [{ to: [{ operation: { methods: ["GET"] } }] }],
  });
  const notesOf = (policies: Policies, input = explainQuery(PAGE)) =>
    explain(workloadWith(policies), PORT, input).notes;

  test("each provider is named once, with its failure mode", () => {
    const twice = {
      "default/a": customPolicy("gate"),
      "default/b": customPolicy("gate"),
      "default/c": customPolicy("open"),
    };
    expect(notesOf(twice)).toEqual([
      "the ext_authz provider gate checks it first and may deny it; without a response it is refused",
      "the ext_authz provider open checks it first and may deny it; without a response it passes",
    ]);
    expect(notesOf(twice, explainQuery(PAGE, request({ method: "POST" })))).toEqual([]);
  });

  test("a denial says that the provider may add the missing token", () => {
    const users = { rules: [{ from: [{ source: { requestPrincipals: ["*"] } }] }] };
    const policies = { "default/a": customPolicy("gate"), "default/users": users };
    expect(notesOf(policies).at(-1)).toEndWith("simulate them with --header and --claim");
    const unchecked = explainQuery(PAGE, request({ method: "POST" }));
    expect(notesOf(policies, unchecked).join()).not.toContain("ext_authz");
  });

  test("an unknown provider is named, with a hint", () => {
    const { verdict, notes } = explain(
      workloadWith({ "default/a": customPolicy("gone") }),
      PORT,
      explainQuery(PAGE),
    );
    expect([verdict, notes]).toEqual([
      "denied",
      [
        "default/a names the ext_authz provider gone, which is unavailable: check extensionProviders in the MeshConfig",
      ],
    ]);
  });

  test("a connection that a CUSTOM policy denies gets a suggested edit", () => {
    const found = explain(
      workloadWith({ "default/a": customPolicy("gate") }),
      PORT,
      explainQuery(PAGE, OPAQUE),
    );
    expect([found.verdict, found.admit.map(({ path }) => path)]).toEqual([
      "denied",
      ["spec.rules[0].from"],
    ]);
  });
});
