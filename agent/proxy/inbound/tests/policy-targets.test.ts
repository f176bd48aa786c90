// Tests policies that target one of two services on the same app port. They apply to every call to
// the port, because a client can reach the same app under either name or by its address.
import { expect, test } from "bun:test";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { compileFor, readAll } from "#test/support/gateway/gateway-mesh.ts";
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
 * Returns the statuses for a caller of `server`, a caller of `other.example`, a caller of the
 * app's address, and a caller without an agent.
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
  const byAddress = new TextEnd();
  byAddress.attach(mesh.client.dialOut(to, byAddress, 0));
  return [mesh.dial("server", 80), mesh.dial("other.example", 80), byAddress, plain].map(
    (client) => {
      client.send("GET / HTTP/1.1\r\nhost: a\r\nauthorization: Bearer no.valid.token\r\n\r\n");
      mesh.clock.pass(200);
      expect(mesh.bugs).toEqual([]);
      return client.text.slice(9, 12);
    },
  );
}

const all = (status: string): string[] => Array(4).fill(status);

test.each([DENY, NO_RULES])("a policy for a service denies all calls to its port: %s", (spec) => {
  expect(statuses("")).toEqual(all("200"));
  for (const targets of [SERVICE, ENTRY, `${SERVICE}, ${ENTRY}`])
    expect(statuses(policy(`targetRefs: [${targets}]`, spec))).toEqual(all("403"));
  expect(statuses(policy("selector: {}", spec))).toEqual(all("403"));
});

test("one service's ALLOW does not admit calls that name the other", () => {
  const open = policy(`targetRefs: [${ENTRY}]`, "rules: [{}]").replace("name: one", "name: open");
  const closed = policy(`targetRefs: [${SERVICE}]`, NO_RULES);
  expect(statuses(open + closed).slice(0, 2)).toEqual(["403", "200"]);
  expect(statuses(open)).toEqual(all("200"));
});

test("the compiler names the other service that a policy covers", () => {
  const workload = `---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: server, labels: { app: server } }
spec: { hosts: [vm], serviceAccount: a, process: { user: a }, services: [{ name: server, ports: [{ port: 8080, protocol: HTTP }] }] }
`;
  const warnings = (targets: string): string[] =>
    compileFor(
      "vm",
      { vm: "10.0.0.2" },
      readAll(OTHER + workload + policy(`targetRefs: [${targets}]`, DENY)),
    ).problems.flatMap(({ path, reason }) => (path === "spec.targetRefs" ? reason : []));
  expect(warnings(SERVICE)).toEqual([expect.stringContaining("also cover ServiceEntry other")]);
  expect(warnings(`${SERVICE}, ${ENTRY}`)).toEqual([]);
});

test("a RequestAuthentication for a service checks the tokens of all calls to its port", async () => {
  const keys = keySetOf(await Signer.make("ES256"));
  const tokens = (targets: string): string => `---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: { name: one }
spec: { targetRefs: [${targets}], jwtRules: [{ issuer: a, jwks: '${keys}' }] }
`;
  expect(statuses(tokens(SERVICE))).toEqual(all("401"));
  expect(statuses(tokens(ENTRY))).toEqual(all("401"));
});
