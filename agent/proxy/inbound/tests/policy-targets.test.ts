// Tests policies that target one of two services on the same app port. They apply to calls to that
// service, and to callers without an agent, whose service is unknown.
import { expect, test } from "bun:test";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { OK, respondEach } from "#test/support/http/one-hop.ts";
import { DocumentMesh } from "#test/support/mesh/document-mesh.ts";
import { keySetOf, Signer } from "#test/support/security/tokens.ts";

/** Exposes the app of service `server` under another name. */
const OTHER = `
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: other }
spec:
  hosts: [other.example]
  location: MESH_INTERNAL
  resolution: STATIC
  ports: [{ number: 80, name: http, protocol: HTTP, targetPort: 8080 }]
  workloadSelector: { labels: { app: server } }
`;
const SERVICE = "{ kind: Service, name: server }";
const ENTRY = "{ kind: ServiceEntry, group: networking.istio.io, name: other }";

const policy = (targets: string, spec: string): string => `---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: one }
spec: { ${targets}, ${spec} }
`;
const DENY = "action: DENY, rules: [{}]";
const NO_RULES = "rules: []";

/**
 * Returns the statuses for a caller of `server`, a caller of `other.example`, and a caller without
 * an agent.
 */
function statuses(document: string): readonly string[] {
  const mesh = new DocumentMesh(OTHER + document);
  mesh.server.network.listen(8080, (stream) => {
    const end = new TextEnd().attach(stream);
    const respond = respondEach(OK);
    end.onText = () => end.send(respond(end, 0) ?? "");
  });
  const plain = new TextEnd();
  const to = { address: "10.0.0.2", port: 8080 };
  plain.attach(mesh.server.arrive(plain, { address: "10.0.0.9", to }));
  return [mesh.dial("server", 80), mesh.dial("other.example", 80), plain].map((client) => {
    client.send("GET / HTTP/1.1\r\nhost: a\r\nauthorization: Bearer no.valid.token\r\n\r\n");
    mesh.clock.pass(200);
    expect(mesh.bugs).toEqual([]);
    return client.text.slice(9, 12);
  });
}

test("a DENY for a service denies calls to it, and calls without an agent", () => {
  expect(statuses("")).toEqual(["200", "200", "200"]);
  expect(statuses(policy(`targetRefs: [${SERVICE}]`, DENY))).toEqual(["403", "200", "403"]);
  expect(statuses(policy(`targetRefs: [${ENTRY}]`, DENY))).toEqual(["200", "403", "403"]);
  expect(statuses(policy(`targetRefs: [${SERVICE}, ${ENTRY}]`, DENY))).toEqual([
    "403",
    "403",
    "403",
  ]);
  expect(statuses(policy("selector: {}", DENY))).toEqual(["403", "403", "403"]);
});

test("an empty ALLOW for a service denies calls to it, and calls without an agent", () => {
  expect(statuses(policy(`targetRefs: [${SERVICE}]`, NO_RULES))).toEqual(["403", "200", "403"]);
  expect(statuses(policy(`targetRefs: [${ENTRY}]`, NO_RULES))).toEqual(["200", "403", "403"]);
});

test("a RequestAuthentication for a service checks the tokens of calls to it", async () => {
  const keys = keySetOf(await Signer.make("ES256"));
  const tokens = (targets: string): string => `---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: { name: one }
spec: { targetRefs: [${targets}], jwtRules: [{ issuer: a, jwks: '${keys}' }] }
`;
  expect(statuses(tokens(SERVICE))).toEqual(["401", "200", "401"]);
  expect(statuses(tokens(ENTRY))).toEqual(["200", "401", "401"]);
});
