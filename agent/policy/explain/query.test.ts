// Tests that `explain` validates and normalises a request as the proxy does.
import { expect, test } from "bun:test";
import type { ExplainQuery } from "#agent/api/session/explain.ts";
import { hostOf } from "#test/support/policy/guarded-host.ts";
import { explainQuery } from "./query.ts";
import { snapshotDirectory } from "./snapshot-directory.ts";

const ON_PATHS = {
  apiVersion: "security.istio.io/v1",
  kind: "AuthorizationPolicy",
  metadata: { name: "paths", namespace: "default" },
  spec: { action: "DENY", rules: [{ to: [{ operation: { paths: ["/secret"] } }] }] },
};

function outcomeOf(
  request: Partial<ExplainQuery>,
  normalization = "DEFAULT",
  policies = [ON_PATHS],
) {
  const config = {
    apiVersion: "ironmesh.dev/v1",
    kind: "MeshConfig",
    metadata: { name: "default", namespace: "istio-system" },
    spec: { pathNormalization: { normalization } },
  };
  const query = { from: "plaintext", to: "reviews", port: 9080, ...request };
  const result = explainQuery(snapshotDirectory(hostOf([config, ...policies])), query);
  return result.ok ? result.value.results[0]?.explanation : result.error.message;
}

test.each([
  ["DEFAULT", "//admin", "//admin"],
  ["DEFAULT", "/p%2fx", "/p%2fx"],
  ["DEFAULT", "/x/../admin", "/admin"],
  ["DEFAULT", "/%61dmin", "/admin"],
  ["DEFAULT", "/p\\x", "/p/x"],
  ["NONE", "/%61", "/%61"],
  ["MERGE_SLASHES", "//admin", "/admin"],
])("under %s, policies see %s as %s", (mode, sent, path) => {
  const notes = sent === path ? [] : [`the proxy normalises the path ${sent} to ${path}`];
  expect(outcomeOf({ path: sent }, mode)).toMatchObject({ query: { request: { path } }, notes });
});

test("a path that no policy reads stays unchanged", () => {
  const path = "/x/../100%";
  expect(outcomeOf({ path }, "DEFAULT", [])).toMatchObject({
    query: { request: { path } },
    notes: [],
  });
});

test("an explanation names the reading that a policy denies", () => {
  const explanation = outcomeOf({ path: "/secret;a" });
  expect(explanation).toMatchObject({ verdict: "denied" });
  expect(JSON.stringify(explanation)).toContain("an app may read the path as /secret,");
});

test.each<[Partial<ExplainQuery>, string]>([
  [{ method: "delete" }, "400 method_invalid"],
  [{ path: "/a/..%2Fb" }, "400 path_dot_segment"],
  [{ path: "/%00" }, "400 target_invalid"],
  [{ path: "/?a#b" }, "400 target_invalid"],
  [{ host: "a b" }, "400 host_invalid"],
  [{ headers: [["a", "\0"]] }, "400 field_value_invalid"],
  [{ host: "a\r\nb: c" }, "line break"],
])("the request %j is rejected: %s", (request, reason) => {
  expect(outcomeOf(request)).toContain(reason);
});

test("Host is rejected as a header, because policies read the host instead", () => {
  expect(outcomeOf({ headers: [["Host", "a"]] })).toContain("--host");
});
