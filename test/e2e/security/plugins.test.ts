// Tests plug-ins with a real config server and real agents: delivery, changes under load, restarts
// and upgrades, and hostile code beside another workload of the same host.

import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { chmodSync, existsSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { ADMIN_PATHS } from "#agent/api/session/admin.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID, VERSIONS } from "#test/e2e/support/ports.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";
import {
  envoyFilter,
  filterPatch,
  processorFilter,
} from "#test/support/plugins/ext-proc-messages.ts";
import { call, hostCall, onHeaders, pluginModule } from "#test/support/plugins/wat.ts";

const can = await canRun("plug-ins on real agents");
const pluginDir = mkdtempSync(join(tmpdir(), "ironmesh-plugins-"));
const PATIENCE_MS = 60_000;
let mesh: Mesh;

/** A workload of another namespace on the backend's host, with a healthy plug-in of its own. */
const NEIGHBOUR = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: neighbour, namespace: other }
spec:
  hosts: [b]
  serviceAccount: neighbour
  process: { uid: ${UID.versionOne} }
  services: [{ name: neighbour, ports: [{ port: 80, targetPort: ${VERSIONS.one}, protocol: HTTP }] }]
---
apiVersion: extensions.istio.io/v1alpha1
kind: TrafficExtension
metadata: { name: healthy, namespace: other }
spec:
  lua: { inlineCode: 'function envoy_on_response(h) h:headers():add("x-version", "n") end' }
`;

/** Each hostile request would otherwise take seconds. */
const LIMITS = `
apiVersion: ironmesh.dev/v1
kind: MeshConfig
metadata: { name: mesh, namespace: istio-system }
spec:
  pluginLimits:
    overrides: [{ plugin: default/tested, callbackCpu: 50ms, memory: 64Mi }]
`;

/** A gateway on a, whose script calls the backend by the name of a CLUSTER patch. */
const GATEWAY = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: edge, labels: { app: edge } }
spec: { hosts: [a], serviceAccount: client, process: { agent: true } }
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: edge }
spec:
  selector: { app: edge }
  servers: [{ port: { number: 8088, name: http, protocol: HTTP }, hosts: ["*"] }]
---
apiVersion: networking.istio.io/v1alpha3
kind: EnvoyFilter
metadata: { name: edge }
spec:
  workloadSelector: { labels: { app: edge } }
  configPatches:
  - applyTo: HTTP_FILTER
    match: { context: GATEWAY, listener: { portNumber: 8088 } }
    patch:
      operation: INSERT_BEFORE
      value:
        name: envoy.lua
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua
          inlineCode: |
            function envoy_on_request(h)
              local _, body = h:httpCall("acl", {[":method"] = "GET", [":path"] = "/acl", [":authority"] = "web"}, "", 20000)
              h:respond({[":status"] = "202"}, body)
            end
  - applyTo: CLUSTER
    patch:
      operation: ADD
      value: { name: acl, hosts: [{ socket_address: { address: web.default.svc.cluster.local, port_value: 80 } }] }
`;

const install = (code: object): Promise<void> =>
  mesh.apply(
    JSON.stringify({
      apiVersion: "extensions.istio.io/v1alpha1",
      kind: "TrafficExtension",
      metadata: { name: "tested" },
      spec: { selector: { matchLabels: { app: "backend" } }, ...code },
    }),
  );
async function wasm(fields: string, more = {}) {
  // A custom section of 2 MiB, so that agents download the module in several parts.
  const padding = [Buffer.of(0, 0x80, 0x80, 0x80, 1), Buffer.alloc(2 * 1_048_576)];
  writeFileSync(
    join(pluginDir, "m.wasm"),
    Buffer.concat([await pluginModule(fields), ...padding]),
    { mode: 0o644 },
  );
  return { wasm: { url: `file://${pluginDir}/m.wasm`, ...more } };
}
const version = (digit: number) =>
  wasm(`${hostCall("add_header_map_value", 5)} (data (i32.const 0) "x-version${digit}")
    ${onHeaders(`(drop ${call("add_header_map_value", 2, 0, 9, 9, 1)})`, "response")}`);

/** Sends 20 requests on one connection. Returns each one's status and x-version. */
async function send(host = "web"): Promise<string[]> {
  const command = [
    "curl",
    "-s",
    "-m",
    "30",
    "-o",
    "/dev/null",
    "-w",
    "%{http_code}:%header{x-version} ",
    `http://${host}/[1-20]`,
  ];
  return (await mesh.hosts.run("a", command, { uid: UID.client }, PATIENCE_MS)).stdout
    .trim()
    .split(" ");
}
const distinct = (outcomes: readonly string[]): string => [...new Set(outcomes)].sort().join(" ");

async function underLoad(host: string, work: () => Promise<void>): Promise<string> {
  const outcomes: string[] = [];
  let isDone = false;
  const load = async (): Promise<void> => {
    while (!isDone) outcomes.push(...(await send(host)));
  };
  const end = (): void => {
    isDone = true;
  };
  await Promise.all([load(), load(), work().finally(end)]);
  console.log(`${outcomes.length} requests to ${host}`);
  return distinct(outcomes);
}
const warnings = async () => JSON.stringify((await mesh.status("b"))?.warnings);
async function restartAgent(): Promise<void> {
  await mesh.kill("b", "SIGTERM");
  mesh.startAgent("b");
  await mesh.untilServing("b");
}

beforeAll(async () => {
  chmodSync(pluginDir, 0o755);
  if (can)
    mesh = await Mesh.up({
      agentArgs: ["--workers", "2", "--test-faults"],
      serverArgs: ["--plugin-dir", pluginDir],
    });
});
afterAll(async () => {
  await mesh?.down();
  rmSync(pluginDir, { recursive: true });
});

describe.skipIf(!can)("plug-ins", () => {
  test("are installed and changed under load without a lost request, and only on their host", async () => {
    const outcomes = await underLoad("web", async () => {
      for (const digit of [1, 2, 3]) {
        await install(await version(digit));
        expect(distinct(await send())).toBe(`200:${digit}`);
      }
    });
    expect(outcomes).toMatch(/^(200:\d? ?)+$/);
    expect(existsSync(`${mesh.stateOf("agent-a")}/plugin-modules`)).toBe(false);
  });

  test("of an EnvoyFilter run at a gateway, and call a service under its identity", async () => {
    await mesh.apply(GATEWAY);
    const { stdout } = await mesh.hosts.run("c", ["curl", "-si", `http://${ADDRESS.a}:8088/`], {
      uid: UID.outside,
    });
    expect(stdout).toMatch(/^HTTP\/1.1 202.*"url":"\/acl".*sa\/client/s);
  });

  test("run in threads that replace dead ones", async () => {
    const unix = `${mesh.stateOf("agent-b")}/admin.sock`;
    for (const thread of [0, 1])
      await fetch(`http://agent${ADMIN_PATHS.fault}?thread=${thread}&kind=throw`, {
        unix,
        method: "PUT",
      });
    await eventually(
      "both threads are replaced",
      async () =>
        mesh.log("agent-b").split("died and is replaced").length === 3 && (await mesh.isReady("b")),
      PATIENCE_MS,
    );
    expect(distinct(await send())).toBe("200:3");
  });

  test("restart from disk without a server, fail closed without their module, and recover", async () => {
    rmSync(join(pluginDir, "m.wasm"));
    await mesh.kill("server");
    await restartAgent();
    expect(distinct(await send())).toBe("200:3");
    rmSync(`${mesh.stateOf("agent-b")}/plugin-modules`, { recursive: true });
    await restartAgent();
    expect(distinct(await send())).toBe("503:");
    expect((await mesh.check("b")).stdout).toContain(
      "plug-in default/tested cannot run, so its requests fail",
    );
    mesh.startServer();
    await eventually(
      "the module is back",
      async () => distinct(await send()) === "200:3",
      PATIENCE_MS,
    );
    expect(await warnings()).toBe("[]");
  });

  test("that loop or allocate without end follow their failStrategy, and a neighbour loses no request", async () => {
    const app = `require("http").createServer((_, response) => response.end()).listen(${VERSIONS.one})`;
    mesh.hosts.spawn("b", ["node", "-e", app], { uid: UID.versionOne, log: "neighbour" });
    await mesh.meshctl("host", "grant", "add", "b", "other/neighbour");
    await mesh.apply(`${NEIGHBOUR}---${LIMITS}`);
    await eventually(
      "the neighbour responds",
      async () => distinct(await send("neighbour.other.mesh")) === "200:n",
      PATIENCE_MS,
    );
    const lua = (code: string) => (more: object) => ({
      lua: { inlineCode: `function envoy_on_request() ${code} end`, ...more },
    });
    const hostile = [
      lua("while true do end"),
      lua("local t = {} while true do t[#t + 1] = string.rep('x', 1e6) .. #t end"),
      (more: object) => wasm(onHeaders("(loop (br 0))"), more),
      (more: object) => wasm(onHeaders("(loop (drop (memory.grow (i32.const 64))) (br 0))"), more),
    ];
    const outcomes = await underLoad("neighbour.other.mesh", async () => {
      for (const codeOf of hostile)
        for (const failStrategy of ["FAIL_CLOSE", "FAIL_OPEN", "FAIL_RELOAD"]) {
          await install(await codeOf({ failStrategy }));
          expect(distinct((await Promise.all([send(), send()])).flat())).toBe(
            failStrategy === "FAIL_OPEN" ? "200:" : "503:",
          );
        }
    });
    expect(outcomes).toBe("200:n");
    await eventually(
      "the status names the plug-in",
      async () => (await send()) && /default\/tested cannot run/.test(await warnings()),
      PATIENCE_MS,
    );
  });

  test("see every request during an upgrade of the agent", async () => {
    await install(await version(4));
    expect(
      await underLoad("web", async () =>
        expect(await mesh.upgrade("b")).toMatchObject({ code: 0 }),
      ),
    ).toBe("200:4");
    expect(await mesh.metric("b", "ironmesh_internal_errors_total")).toBe(0);
  });

  test("run beside an unreachable external processor, which fails closed by default", async () => {
    await mesh.apply(`{apiVersion: networking.istio.io/v1, kind: ServiceEntry, metadata: {name: processor}, spec: {
      hosts: [processor.test], ports: [{number: 9, name: grpc, protocol: GRPC}],
      resolution: STATIC, endpoints: [{address: ${ADDRESS.b}}]}}`);
    for (const [isOpen, outcome] of [
      [undefined, "500:"],
      [true, "200:4"],
    ] as const) {
      const filter = processorFilter("outbound|9||processor.test", {
        failure_mode_allow: isOpen,
        message_timeout: "20s",
      });
      await mesh.apply(envoyFilter(filterPatch(filter, { context: "SIDECAR_OUTBOUND" })));
      expect(distinct(await send())).toBe(outcome);
    }
  });
});
