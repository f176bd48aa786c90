// Causes incidents between real agents, and checks that `meshctl status` gives the mesh's own reason.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import type { ChildProcess } from "node:child_process";
import type { EndpointView } from "#agent/api/operator/endpoints.ts";
import type { MeshProblem } from "#agent/api/operator/mesh-problem.ts";
import type { GraphView } from "#agent/api/session/edges.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { BACKEND, UID } from "#test/e2e/support/ports.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";

const can = await canRun("reasons");
const WITHIN_MS = 60_000;
const APP = 8_400;
let mesh: Mesh;
let app: ChildProcess;

const RESOURCES = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata:
  name: db
  labels: { app: db }
  annotations: { ironmesh.dev/expected-statuses: "503" }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${UID.postgres} }
  services:
    - name: db-api
      ports: [{ port: 80, targetPort: ${APP}, protocol: HTTP }]
    - name: db-primary
      ports: [{ port: 5432, targetPort: ${APP + 1}, protocol: TCP }]
      probe: { httpGet: { port: ${APP}, path: /primary }, periodSeconds: 1 }
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: limited }
spec:
  hosts: [limited]
  http:
    - match: [{ uri: { prefix: /closed } }]
      route: [{ destination: { host: web, port: { number: 82 } } }]
    - route: [{ destination: { host: limited } }]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: only-client }
spec:
  selector: { matchLabels: { app: backend } }
  rules: [{ from: [{ source: { serviceAccounts: [default/client] } }] }]
`;
const REPLICA = `for (const port of [${APP}, ${APP + 1}]) require("http").createServer((request, response) =>
  response.writeHead(request.url === "/primary" ? 503 : 200).end()).listen(port)`;

beforeAll(async () => {
  if (!can) return;
  mesh = await Mesh.up({ agentArgsOnA: ["--mode", "all"] });
  app = mesh.hosts.spawn("b", ["node", "-e", REPLICA], { uid: UID.postgres, log: "replica" });
  await mesh.apply(RESOURCES);
});
afterAll(() => mesh?.hosts.down());

/** Runs each command twice a second on host a, until the result is disposed. */
function repeat(uid: number, ...commands: string[]) {
  const script = (command: string) => `while :; do ${command} >/dev/null 2>&1; sleep 0.5; done`;
  const loops = commands.map((command) =>
    mesh.hosts.spawn("a", ["bash", "-c", script(command)], { uid, log: "loops" }),
  );
  return { [Symbol.dispose]: () => void loops.map((loop) => loop.kill("SIGKILL")) };
}
const get = (url: string) => `curl -s -m 2 ${url}`;
const dial = (host: string, port: number) =>
  `timeout 2 bash -c 'exec 3<>/dev/tcp/${host}/${port}; echo hello >&3; read -r <&3'`;

const json = async (...args: string[]) =>
  JSON.parse((await mesh.operate(...args, "-o", "json")).stdout);
const problems = async (): Promise<MeshProblem[]> => (await json("status")).problems;
const endpointsOf = (service: string): Promise<EndpointView[]> => json("get", "endpoints", service);
const edgeTo = async (service: string) =>
  ((await json("edges", "-w", "15s")) as GraphView).edges.find(
    ({ destination, protocol }) =>
      destination.startsWith(`service/${service}.`) && protocol === "http",
  );

async function untilListed(expected: Partial<MeshProblem>): Promise<MeshProblem> {
  let all: MeshProblem[] = [];
  const find = async () => {
    all = await problems();
    return all.find((one) => Bun.deepMatch(expected, one));
  };
  return eventually(JSON.stringify(expected), find, WITHIN_MS).catch((error) => {
    throw new Error(`${error}: ${JSON.stringify(all, undefined, 1)}`);
  });
}
const untilNoErrors = () =>
  eventually(
    "no error is listed",
    async () => (await problems()).every(({ severity }) => severity !== "error"),
    2 * WITHIN_MS,
  );

describe.if(can)("status gives the reason", () => {
  test("a service's expected status is a success", async () => {
    using _ = repeat(UID.client, get("http://db-api/primary"));
    await eventually(
      "20 requests",
      async () => ((await edgeTo("db-api"))?.figures.requests ?? 0) >= 15,
      WITHIN_MS,
    );
    expect(await edgeTo("db-api")).toMatchObject({ health: "ok", figures: { successRatio: 1 } });
    expect((await mesh.operate("status")).code).toBe(0);
  });

  test("for a role that no host has, a closed port and an empty subset", async () => {
    using _ = repeat(
      UID.client,
      dial("db-primary", 5_432),
      get("http://limited/closed"),
      get("http://once.test/"),
      get("http://empty.test/"),
    );
    const unready = await untilListed({ place: "default/db-primary", severity: "error" });
    expect(unready).toMatchObject({
      code: "service_unready",
      message: "no endpoint is ready: on b, its probe does not pass",
    });
    expect(await endpointsOf("db-primary")).toMatchObject([
      { host: "b", state: "unready", reason: expect.stringMatching(/^its probe fails: .*503/) },
    ]);
    expect((await untilListed({ place: "default/empty.test" })).message).toContain(
      "because no endpoint is ready (outbound|80|nobody|empty.test)",
    );
    expect((await untilListed({ place: "default/once.test" })).message).toContain(
      `port 80 (refused)`,
    );
    expect((await untilListed({ place: "default/web" })).message).toContain(
      "because the app on host b does not accept connections at",
    );
    expect(await endpointsOf("web")).toMatchObject([
      { state: "down", reason: "its app does not listen on port 8090" },
    ]);
  });

  test("for a worker that runs as another user, and has never succeeded", async () => {
    // The server takes refusals in its first 45 s for old ones, which are only a warning.
    await Bun.sleep(50_000);
    using _ = repeat(UID.unmanaged, dial("raw", 9_000), get("http://limited/status/200"));
    for (const place of ["default/raw", "default/limited"]) {
      const { message, hint } = await untilListed({
        place,
        severity: "error",
        reason: "authorization",
      });
      expect(message).toMatch(
        /^calls from host a: .*\(default\/only-client\); the client has its host's identity/,
      );
      expect(hint).toContain("runs as the user");
    }
  });

  test("for the connections that REGISTRY_ONLY refuses, which have an edge", async () => {
    await untilNoErrors();
    const sidecar = `{ apiVersion: networking.istio.io/v1, kind: Sidecar, metadata: { name: default },
      spec: { outboundTrafficPolicy: { mode: REGISTRY_ONLY } } }`;
    mesh.hosts.spawn("c", ["node", "-e", REPLICA], { uid: UID.outside, log: "outside" });
    await mesh.apply(sidecar);
    using _ = repeat(UID.client, dial(ADDRESS.c, APP));
    const expected = {
      place: "default/client",
      severity: "error",
      reason: "registry_only",
    } as const;
    expect((await untilListed(expected)).message).toContain(`(${ADDRESS.c}:${APP})`);
    const { edges }: GraphView = await json("edges");
    expect(
      edges.find(({ destination }) => destination === "external/elsewhere")?.problem,
    ).toContain("REGISTRY_ONLY");
  });

  test("the requests to a hung app are failures, although their status would be expected", async () => {
    using _ = repeat(UID.client, get("http://db-api/primary"));
    app.kill("SIGSTOP");
    const edge = await eventually(
      "the edge fails",
      async () => {
        const found = await edgeTo("db-api");
        return found?.figures.successRatio === 0 && found;
      },
      WITHIN_MS,
    );
    expect(edge).toMatchObject({
      health: "failing",
      problem: expect.stringContaining("without a response"),
    });
    app.kill("SIGCONT");
  });

  test("for a firewall that drops the mesh port, which `check` finds on both hosts", async () => {
    await untilNoErrors();
    using _ = repeat(UID.client, get("http://web/status/200"), dial("raw", BACKEND.echo));
    await eventually(
      "calls succeed",
      async () => (await edgeTo("web"))?.health === "ok",
      WITHIN_MS,
    );
    const nft = (command: string) => mesh.hosts.run("b", ["nft", command], { uid: 0 });
    await nft(
      "table inet fault { chain input { type filter hook input priority 0; tcp dport 15008 drop; }; }",
    );
    const problem = await untilListed({ code: "host_unreachable" });
    expect(problem).toMatchObject({ place: "host b", severity: "error" });
    expect(problem.message).toContain("TCP 15008, is unreachable from a (ETIMEDOUT)");
    expect((await mesh.check("a")).stdout).toContain("TCP port 15008 does not: b (ETIMEDOUT)");
    expect((await mesh.check("b")).stdout).toContain("is unreachable from a");
    await Bun.sleep(20_000);
    const errors = (await problems()).filter(({ severity }) => severity === "error");
    expect(errors.map(({ place }) => place)).toEqual(["host b"]);
    await nft("delete table inet fault");
    await untilNoErrors();
  });

  test("an endpoint of a lost host is down, and `get services` does not count it", async () => {
    await mesh.kill("b");
    await eventually(
      "it is down",
      async () => (await endpointsOf("raw"))[0]?.state === "down",
      WITHIN_MS,
    );
    expect(await json("get", "services", "raw")).toMatchObject([{ endpoints: 0 }]);
  });
});
