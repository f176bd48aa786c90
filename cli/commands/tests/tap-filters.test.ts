// Tests the filters and directions of `meshctl tap`, from the command line through a real server to
// two in-memory data planes.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import type { Tap } from "#agent/api/session/taps.ts";
import { AccessOutputs } from "#agent/observe/logs/access-outputs.ts";
import { meshctl as runMeshctl } from "#test/support/base/cli-terminal.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { OK, respondEach } from "#test/support/http/one-hop.ts";
import { DocumentMesh } from "#test/support/mesh/document-mesh.ts";
import { EXTERNAL_SERVICE, serve } from "#test/support/mesh/external-service.ts";
import type { Host } from "#test/support/mesh/mesh-fixture.ts";
import { ReportingMesh, TRUST_DOMAIN } from "#test/support/server/reporting-mesh.ts";

const directory = mkdtempSync(`${tmpdir()}/ironmesh-tap-filters-`);
const env = { IRONMESH_CONFIG: `${directory}/contexts.json` };
const meshctl = (...words: string[]) => runMeshctl(words, { env });
let control: ReportingMesh;
let clientDomain = TRUST_DOMAIN;

const planes = new DocumentMesh(`${EXTERNAL_SERVICE}  endpoints: [{ address: 192.0.2.1 }]
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: server }
spec: { host: server, subsets: [{ name: empty, labels: { version: none } }] }
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: server }
spec:
  hosts: [server]
  http:
    - { match: [{ uri: { exact: /no-endpoint } }], route: [{ destination: { host: server, subset: empty } }] }
    - { route: [{ destination: { host: server } }] }
`);
const app: Parameters<typeof serve>[2] = (end, nth) => {
  const isMissing = end.text.split("\r\n\r\n").at(-2)?.startsWith("GET /missing ");
  return respondEach(isMissing ? OK.replace("200", "404") : OK)(end, nth);
};
serve(planes, 8080, app, "10.0.0.2");
serve(planes, 80);

/** Sends the test requests. Each has a distinct path. */
function makeCalls(): void {
  const get = (end: TextEnd, path: string, host = "server"): void => {
    end.send(`GET ${path} HTTP/1.1\r\nhost: ${host}\r\nconnection: close\r\n\r\n`);
    planes.clock.pass(100);
  };
  for (const path of ["/ok", "/missing", "/no-endpoint"])
    get(planes.dial("server.default.mesh", 80), path);
  get(planes.dial("out.example", 80), "/client-out", "out.example");
  const [plain, out, self] = [new TextEnd(), new TextEnd(), new TextEnd()];
  const to = { address: "10.0.0.2", port: 8080 };
  get(plain.attach(planes.server.arrive(plain, { address: "10.0.0.9", to })), "/plain");
  const external = { address: "192.0.2.1", port: 80 };
  get(out.attach(planes.server.dialOut(external, out)), "/server-out", "out.example");
  get(self.attach(planes.server.dialOut(to, self)), "/self");
}

/** Joins a host that responds to the first poll of each tap with its records of `makeCalls`. */
async function join(name: string, address: string, account: string, host: Host): Promise<void> {
  await control.join(name, address, account);
  const { clock } = planes;
  const { accessLog } = host.plane.deps;
  const outputs = new AccessOutputs({
    accessLog,
    clock,
    timers: clock,
    open: () => ({ add() {} }),
  });
  const agent = control.agent(name);
  const polled = new Set<string>();
  agent.socket.on("message", (data) => {
    // The data planes' trust domain is `mesh`.
    const message = JSON.parse(String(data).replaceAll(`//${TRUST_DOMAIN}/`, "//mesh/"));
    if (message.name !== "tap") return;
    const tap: Tap = message.body;
    const isNew = !polled.has(tap.id);
    polled.add(tap.id);
    outputs.read(tap);
    if (isNew) makeCalls();
    const { lines, skipped, isLogged } = outputs.read(tap);
    const renamed = lines.map((line) =>
      line
        .replaceAll("//mesh/ns/default/sa/client", `//${clientDomain}/ns/default/sa/client`)
        .replaceAll("//mesh/", `//${TRUST_DOMAIN}/`),
    );
    const reply = { lines: renamed, skipped, isLogged, isNew, unseenConnections: 0 };
    agent.send({ type: "reply", name: "tap", requestId: message.requestId, result: reply });
  });
}

beforeAll(async () => {
  control = await ReportingMesh.start();
  const { url, caSha256, operatorTokenFile } = control.registry;
  await meshctl("auth", "login", url, "--ca-sha256", caSha256, "--token-file", operatorTokenFile);
  await control.declare("server-vm", "server");
  const spec = { hosts: ["client-vm"], serviceAccount: "client", process: { uid: 7_000 } };
  const metadata = { name: "client", namespace: "default" };
  await control.apply([{ apiVersion: "ironmesh.dev/v1", kind: "Workload", metadata, spec }]);
  await join("client-vm", "10.0.0.1", "client", planes.client);
  await join("server-vm", "10.0.0.2", "server", planes.server);
});
afterAll(async () => {
  await control.close();
  rmSync(directory, { recursive: true });
});

/** The lines of text, without their time of day. */
async function tap(words: string): Promise<string[]> {
  const { exitCode, out, err } = await meshctl("tap", ...words.split(" "), "--for", "1ms");
  expect([exitCode, planes.bugs], err).toEqual([0, []]);
  return out.match(/(?<=^\S+Z ).*/gm) ?? [];
}

test.each([
  ["server", "/missing /ok /plain /self"],
  ["server --failed", "/missing"],
  ["server --from client", "/missing /ok"],
  ["server --from plaintext", "/plain"],
  ["server --outbound", "/self /server-out"],
  ["client", "/client-out /missing /no-endpoint /ok"],
  ["server --callers", "/missing /no-endpoint /ok /self"],
  ["server --callers --failed", "/missing /no-endpoint"],
  ["server --callers --from server", "/self"],
])("tap %s shows only %s", async (words, expected) => {
  const paths = (await tap(words)).map((line) => line.split(" ")[5]);
  expect(paths.sort().join(" ")).toBe(expected);
});

const identity = (account: string, domain = TRUST_DOMAIN) =>
  `spiffe://${domain}/ns/default/sa/${account}`;
const HINT = `; did you mean ${identity("client")}?`;

test.each([
  ["tap", identity("cleint"), HINT],
  ["logs", identity("cleint"), HINT],
  ["tap", identity("client", "cluster.local"), HINT],
  ["tap", identity("quite-another"), ""],
])("%s --from %s warns of the unknown identity and continues", async (command, from, hint) => {
  const { exitCode, err } = await meshctl(command, "server", "--from", from, "--for", "1ms");
  expect(exitCode).toBe(0);
  expect(err).toContain(`warning: --from: no workload or host has the identity ${from}${hint}\n`);
  expect(err).toContain("covering 1 of 1 hosts");
});

test.each([identity("client"), "client", "client-vm", "plaintext"])(
  "tap --from %s gives no warning",
  async (from) => {
    const { exitCode, err } = await meshctl("tap", "server", "--from", from, "--for", "1ms");
    expect([exitCode, err.includes("warning")]).toEqual([0, false]);
  },
);

test.each([
  ["cleint", "client"],
  ["client-wm", "client-vm"],
  ["plaintxt", "plaintext"],
])(
  "tap --from %s has no identity to filter by, so it fails and suggests %s",
  async (from, near) => {
    const { exitCode, err } = await meshctl("tap", "server", "--from", from, "--for", "1ms");
    expect(exitCode).toBe(1);
    expect(err).toContain(`did you mean ${near}?`);
  },
);

test("a tap line has both identities, or the address or service of an end without one", async () => {
  const lines = [...(await tap("server")), ...(await tap("client"))];
  expect(
    lines.map((line) => line.replace(/ (\w+=)?[\d.]+ms/g, "").replace(/9:\d+/, "9:PORT")),
  ).toEqual([
    "server-vm default/client -> default/server GET /ok 200",
    "server-vm default/client -> default/server GET /missing 404",
    "server-vm 10.0.0.9:PORT -> default/server GET /plain 200",
    "server-vm default/server -> default/server GET /self 200",
    "client-vm default/client -> default/server GET /ok 200",
    "client-vm default/client -> default/server GET /missing 404",
    "client-vm default/client -> server.default.mesh GET /no-endpoint 503 flags=UH",
    "client-vm default/client -> 192.0.2.1:80 GET /client-out 200",
  ]);
});

test("a tap line names a partner's client whole", async () => {
  clientDomain = "acme";
  const [line] = await tap("server").finally(() => {
    clientDomain = TRUST_DOMAIN;
  });
  expect(line).toStartWith("server-vm acme/ns/default/sa/client -> default/server GET /ok");
});
