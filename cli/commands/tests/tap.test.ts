// Tests `meshctl tap` against a real server: roles, audit, and hosts that are unavailable, old or
// hostile.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import type {
  AuditResponse,
  ListResponse,
  OperatorResponse,
} from "#agent/api/operator/operator-api.ts";
import type { Tap, TapResponse } from "#agent/api/session/taps.ts";
import { recordedCall } from "#agent/contracts/logs/logged-call.ts";
import { isTapped } from "#agent/observe/logs/taps.ts";
import { UNKNOWN_PARTY } from "#agent/observe/metrics/request-metrics.ts";
import { parseAgentOptions } from "#cli/options/agent-options.ts";
import { TICKET_MS } from "#registry/diagnose/tap-routes.ts";
import { meshctl as runMeshctl } from "#test/support/base/cli-terminal.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import { apiRequest } from "#test/support/server/config-server-client.ts";
import { ReportingMesh } from "#test/support/server/reporting-mesh.ts";

const directory = mkdtempSync(`${tmpdir()}/ironmesh-tap-`);
const env = { IRONMESH_CONFIG: `${directory}/contexts.json` };
const meshctl = (...words: string[]) => runMeshctl(words, { env });
let mesh: ReportingMesh;
const taps: Tap[] = [];
let records: object[] = [];
let unseenConnections = 0;

beforeAll(async () => {
  mesh = await ReportingMesh.start();
  const { url, caSha256, operatorTokenFile } = mesh.registry;
  await meshctl("auth", "login", url, "--ca-sha256", caSha256, "--token-file", operatorTokenFile);
  await mesh.declare("vm1", "web");
  await mesh.declare("vm2", "old");
  await mesh.join("vm1", "10.0.0.1", "web");
  await mesh.join("vm2", "10.0.0.2", "old");
  mesh.agent("vm2").serve("tap", () => ({ error: "see its log" }));
  mesh.agent("vm1").serve("tap", (tap) => {
    taps.push(tap);
    const lines = records.map((one) => JSON.stringify(one));
    const reply = { lines, skipped: 7, isNew: true, isLogged: true, unseenConnections };
    return { result: reply };
  });
});
afterAll(async () => {
  await mesh.close();
  rmSync(directory, { recursive: true });
});

const START = { kind: "tap", target: "web", nonce: "n", rate: 1, tail: 0 };
const post = (operator: string, path: string, body: object) =>
  apiRequest<TapResponse>(mesh.registry, "POST", `/v1/taps${path}`, body, { operator });
const operator = async (name: string, ...roles: string[]): Promise<string> =>
  (await mesh.request<OperatorResponse>("POST", "/v1/operators", { name, roles })).body.token;

test.each(["tap", "logs"])(
  "%s says that it misses the connections of an old process",
  async (command) => {
    records = [{ workload: "default/web", method: "GET", response_code: 200, duration: 4 }];
    unseenConnections = 1;
    const { err } = await meshctl(command, "web", ...(command === "tap" ? ["--count", "1"] : []));
    unseenConnections = 0;
    expect(err).toContain("an old process after an upgrade are not covered");
  },
);

test("a host's tap records cannot inject terminal escapes or impersonate another host or workload", async () => {
  const call = { workload: "default/web", method: "GET", response_code: 503, duration: 4 };
  records = [
    { ...call, workload: "default/old" },
    { ...call, host: "vm2", path: "/a 200\n\x1b]52;c;x", response_flags: "UF" },
  ];
  const { out, err } = await meshctl(
    "tap",
    "web",
    "--count",
    "1",
    "--status",
    "5xx",
    "--path",
    '/"||true',
  );
  expect(out).toBe("- vm1 - -> - GET /a_200__]52;c;x 503 4ms flags=UF");
  expect(err).toContain("vm1: skipped 7 calls");
  expect(taps.at(-1)?.filter).toMatchObject({ statuses: ["5xx"], pathPrefix: '/"||true' });
});

test("--method, --min-duration and --rate reach the agent", async () => {
  records = [{ workload: "default/web", method: "POST", response_code: 200, duration: 300 }];
  await meshctl(..."tap web --count 1 --method post --min-duration 250ms --rate 7".split(" "));
  const matches = (method: string, duration: number): boolean => {
    const destination = { ...UNKNOWN_PARTY, namespace: "default", workload: "web" };
    const service = { host: "web.default.mesh" };
    const ends = { source: UNKNOWN_PARTY, destination, service, security: "none" };
    const call = recordedCall({ reporter: "destination", ...ends }, false, { method, duration });
    return isTapped(call, taps.at(-1) as Tap);
  };
  expect([matches("POST", 250), matches("POST", 249), matches("GET", 250)]).toEqual([
    true,
    false,
    false,
  ]);
  expect(taps.at(-1)?.rate).toBe(7);
});

test("the output names the hosts that it does not cover", async () => {
  const { exitCode, err } = await meshctl("logs", "web", "--callers");
  expect(exitCode).toBe(1);
  expect(err).toContain("covering 1 of 2 hosts\nvm2: not covered: its agent says: see its log");
  expect(await meshctl("tap", "webb")).toMatchObject({
    exitCode: 1,
    err: expect.stringContaining("did you mean web"),
  });
});

test("a tap includes requests to a port shared by two services, which the agent attributes to the first", async () => {
  const ports = (targetPort: number) => [{ port: 80, targetPort, protocol: "HTTP" }];
  const services = Object.entries({ one: 7_001, two: 7_001, other: 7_002 }).map(([name, port]) => ({
    name,
    ports: ports(port),
  }));
  const spec = { hosts: ["vm1"], serviceAccount: "web", process: { uid: 7_000 }, services };
  const metadata = { name: "both", namespace: "default" };
  await mesh.apply([{ apiVersion: "ironmesh.dev/v1", kind: "Workload", metadata, spec }]);
  await eventually("the new version", async () => (await meshctl("logs", "two")).exitCode === 0);
  const matches = (name: string, port: number): boolean => {
    const destination = { ...UNKNOWN_PARTY, namespace: "default", workload: "both" };
    const service = { host: `${name}.default.mesh` };
    const ends = { source: UNKNOWN_PARTY, destination, service, security: "none" };
    const record = { downstream_local_address: `127.0.0.1:${port}` };
    const call = recordedCall({ reporter: "destination", ...ends }, false, record);
    return isTapped(call, taps.at(-1) as Tap);
  };
  expect([matches("two", 7_001), matches("one", 7_001), matches("other", 7_002)]).toEqual([
    true,
    true,
    false,
  ]);
});

test("a tap needs the namespace's tap role, is audited, and ends when the role is removed", async () => {
  const otherOperator = await operator("outsider", "write:default", "tap:other");
  for (const kind of ["tap", "logs"])
    expect((await post(otherOperator, "", { ...START, kind })).status).toBe(403);
  const ann = await operator("ann", "tap:default");
  const { ticket } = (await post(ann, "", { ...START, method: "PUT" })).body;
  const [record] = (await mesh.request<AuditResponse>("GET", "/v1/audit")).body.records;
  expect(record).toMatchObject({
    user: "ann",
    action: expect.stringMatching(/^tap web.default.mesh .*PUT/),
  });
  expect((await post(ann, "/calls", { ticket })).status).toBe(200);
  expect(taps.at(-1)?.holder).not.toBe(taps[0]?.holder);
  expect((await post(mesh.operatorToken, "/calls", { ticket })).status).toBe(409);
  await mesh.request("PUT", "/v1/operators/ann/roles", { roles: ["tap:other"] });
  expect((await post(ann, "/calls", { ticket })).status).toBe(403);
  mesh.jump(TICKET_MS);
  expect((await post(ann, "/calls", { ticket })).status).toBe(409);
  mesh.jump(-TICKET_MS);
});

test("only an admin reads the headers of providers, and a reader's copy cannot be applied", async () => {
  const backend = { service: "web.default.mesh", port: 80 };
  const headers = [{ name: "api-key", value: "s3cret" }];
  const extensionProviders = [
    { name: "a", opentelemetry: { ...backend, http: { headers } } },
    { name: "b", envoyOtelAls: { ...backend, grpc: { initialMetadata: headers } } },
    {
      name: "c",
      envoyExtAuthzHttp: { ...backend, includeAdditionalHeadersInCheck: { key: "s3cret" } },
    },
  ];
  const metadata = { name: "mesh", namespace: "istio-system" };
  const config = { apiVersion: "ironmesh.dev/v1", kind: "MeshConfig", metadata };
  const written = [{ ...config, spec: { extensionProviders } }];
  await mesh.request("POST", "/v1/apply?force=1", { documents: written });
  const path = "/v1/resources?kind=MeshConfig";
  const read = async (operator: string) =>
    (await apiRequest<ListResponse>(mesh.registry, "GET", path, undefined, { operator })).body
      .resources;
  expect(JSON.stringify(await read(mesh.operatorToken)).match(/s3cret/g)).toHaveLength(3);
  const documents = await read(await operator("reader", "write:default"));
  expect(JSON.stringify(documents)).not.toContain("s3cret");
  const { body } = await mesh.request("POST", "/v1/apply", { documents });
  expect(JSON.stringify(body).match(/write the real value/g)).toHaveLength(3);
});

test("a log directory inside the state directory is rejected", () => {
  expect(() => parseAgentOptions(["--state-dir", "/s", "--log-dir", "/x/../s"])).toThrow("outside");
});
