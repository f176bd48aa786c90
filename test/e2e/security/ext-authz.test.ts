// Tests CUSTOM policies with the ext_authz server from Istio's own tests (test/peers/authority). It allows
// requests with `x-ext-authz: allow`. Over gRPC it also allows the service account that it was
// started with.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { PEERS, UID } from "#test/e2e/support/ports.ts";
import { timed } from "#test/e2e/support/timed.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";

const can = await canRun("external authorizers");

const provider = (name: string, form: string, port: number, more: string): string =>
  `    - name: ${name}
      ${form}: { service: gate.default.svc.cluster.local, port: "${port}", timeout: 2s, ${more} }
`;
const policy = (name: string): string => `
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: ${name} }
spec:
  selector: { matchLabels: { app: backend } }
  action: CUSTOM
  provider: { name: ${name} }
  rules: [{ to: [{ operation: { paths: ["/${name}/*"] } }] }]
---`;
const LISTS =
  "includeRequestBodyInCheck: { maxRequestBytes: 99999 }, includeRequestHeadersInCheck: [x-ext-authz], headersToUpstreamOnAllow: [x-ext-authz-check-*], headersToDownstreamOnDeny: [x-ext-authz-check-result]";
const MESH = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: gate }
spec:
  hosts: [a]
  serviceAccount: client
  process: { uid: ${UID.extAuthz} }
  services:
    - name: gate
      ports:
        - { port: 80, targetPort: ${PEERS.extAuthzHttp}, protocol: HTTP }
        - { port: 81, targetPort: ${PEERS.extAuthzGrpc}, protocol: GRPC }
---
apiVersion: ironmesh.dev/v1
kind: MeshConfig
metadata: { name: mesh, namespace: istio-system }
spec:
  extensionProviders:
${provider("http", "envoyExtAuthzHttp", 80, LISTS)}${provider("grpc", "envoyExtAuthzGrpc", 81, 'statusOnError: "503"')}${provider("open", "envoyExtAuthzGrpc", 81, "failOpen: true")}---${policy("http")}${policy("grpc")}${policy("open")}`;

let mesh: Mesh;
let stop: () => void;

if (can)
  beforeAll(async () => {
    const program = process.env["IRONMESH_AUTHORITY"] ?? "";
    mesh = await Mesh.up();
    const copy = mesh.hosts.publicDir.copy(program, "authority");
    const ports = ["-http", `${PEERS.extAuthzHttp}`, "-grpc", `${PEERS.extAuthzGrpc}`];
    const server = mesh.hosts.spawn("a", [copy, ...ports, "-allow_service_account", "nobody"], {
      uid: UID.extAuthz,
      log: "authority",
    });
    stop = () => void server.kill();
    await eventually("the ext_authz server starts", () =>
      mesh.log("authority").includes("gRPC server at"),
    );
    await mesh.apply(MESH);
  });
afterAll(() => mesh?.down());

timed(can, "Istio's authority", () => {
  const get = (path: string, ...options: string[]) => mesh.curl(`http://web${path}`, ...options);

  test("a request that ext_authz allows passes with the added headers", async () => {
    const allow = ["-H", "x-ext-authz: allow"];
    expect(await get("/http/a", ...allow)).toMatchObject({ code: "200" });
    expect((await get("/http/a", ...allow)).body).toContain('"x-ext-authz-check-result":"allowed"');
    const byGrpc = await get("/grpc/a", ...allow);
    expect(byGrpc).toMatchObject({ code: "200" });
    // The provider echoes the check request, which includes the client's mTLS identity.
    expect(byGrpc.body).toMatch(/x-ext-authz-check-received.*\/ns\/default\/sa\/client/);
    expect(byGrpc.body).toContain('"x-ext-authz-additional-header-override":"grpc-');
  });

  test("ext_authz receives the body up to maxRequestBytes, and the app still gets it", async () => {
    const send = (body: string) => get("/http/a", "-H", "x-ext-authz: allow", "--data", body);
    const { code, body } = await send("to both");
    expect(code).toBe("200");
    expect(body).toMatch(/"x-ext-authz-check-received":"[^\n]*to both/);
    expect(await send("x".repeat(99_999))).toMatchObject({ code: "200" });
    expect(await send("x".repeat(100_000))).toMatchObject({ code: "413" });
  });

  test("a request that ext_authz denies gets the provider's response body", async () => {
    for (const path of ["/http/a", "/grpc/a", "/open/a"]) {
      const { code, body } = await get(path);
      expect([path, code, body]).toEqual([
        path,
        "403",
        expect.stringMatching(/^denied by ext_authz/),
      ]);
    }
    expect((await get("/else")).code).toBe("200");
  });

  test("while ext_authz is down, requests are denied unless failOpen is set", async () => {
    stop();
    await eventually(
      "requests fail while ext_authz is down",
      async () => (await get("/grpc/a")).code === "503",
    );
    expect([(await get("/http/a")).code, (await get("/open/a")).code]).toEqual(["403", "200"]);
    expect(
      await mesh.metric("b", "ironmesh_ext_authz_checks_total", 'result="failed"'),
    ).toBeGreaterThan(2);
  });
});
