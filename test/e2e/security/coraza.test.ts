// Runs expensive plug-ins at a real gateway with one data thread and the default limits: Coraza with
// the OWASP core rules, and a JSON parser in Lua. The real Envoy runs the same module.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { execFileSync } from "node:child_process";
import { chmodSync, copyFileSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";

const can = await canRun("Coraza at a gateway");
const directory = mkdtempSync(join(tmpdir(), "ironmesh-coraza-"));
const modulePath = join(directory, "coraza.wasm");
const PORT = { coraza: 8088, lua: 8089, plain: 8090, envoy: 8091 };
const PATIENCE_MS = 120_000;
let mesh: Mesh;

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
  servers:
  - { port: { number: ${PORT.coraza}, name: coraza, protocol: HTTP }, hosts: [shop.example] }
  - { port: { number: ${PORT.lua}, name: lua, protocol: HTTP }, hosts: [shop.example] }
  - { port: { number: ${PORT.plain}, name: plain, protocol: HTTP }, hosts: [shop.example] }
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: edge }
spec: { hosts: [shop.example], gateways: [edge], http: [{ route: [{ destination: { host: web, port: { number: 80 } } }] }] }
`;

const RULES = {
  default_directives: "default",
  directives_map: {
    default: [
      "Include @recommended-conf",
      "SecRuleEngine On",
      "Include @crs-setup-conf",
      "Include @owasp_crs/*.conf",
    ],
  },
};

const JSON_TYPE = ["-H", "content-type: application/json"];
/** The attacks are harmless textbook examples. */
const PROBES: readonly (readonly [status: string, path: string, ...options: string[]])[] = [
  ["200", "/?q=shoes"],
  ["200", "/", "-I"],
  ["200", "/", "-d", "name=Ada"],
  ["200", "/", ...JSON_TYPE, "-d", '{"name":"Ada"}', "--http2-prior-knowledge"],
  ["403", "/?q=%3Cscript%3Ealert(1)%3C/script%3E"],
  ["403", "/?file=../../etc/passwd"],
  ["403", "/", "-A", "nikto"],
  ["403", "/", "-d", "id=1' OR '1'='1"],
  [
    "403",
    "/",
    ...JSON_TYPE,
    "-d",
    '{"name":"<script>alert(1)</script>"}',
    "--http2-prior-knowledge",
  ],
];

const setUp = (name: string) =>
  execFileSync("bash", [`test/peers/${name}`], { encoding: "utf8" }).trim();

async function install(name: "coraza" | "lua", code: object): Promise<void> {
  const file = join(directory, "plugin.json");
  const spec = {
    selector: { matchLabels: { app: "edge" } },
    match: [{ ports: [{ number: PORT[name] }] }],
    ...code,
  };
  const type = { apiVersion: "extensions.istio.io/v1alpha1", kind: "TrafficExtension" };
  writeFileSync(file, JSON.stringify({ ...type, metadata: { name }, spec }));
  expect(await mesh.operate("apply", "-f", file, "--wait", "--now", "--yes")).toMatchObject({
    code: 0,
  });
}

/** Returns the distinct statuses. A range in `path` sends several requests. */
async function send(port: number, path: string, ...options: string[]): Promise<string> {
  const url = `http://${port === PORT.envoy ? "127.0.0.1" : ADDRESS.a}:${port}${path}`;
  const curl = ["curl", "-s", "-o", "/dev/null", "-w", "%{http_code} ", "-H", "host: shop.example"];
  const { stdout } = await mesh.hosts.run(
    "c",
    [...curl, ...options, url],
    { uid: UID.outside },
    PATIENCE_MS,
  );
  return [...new Set(stdout.trim().split(" "))].join(" ");
}

async function expectNeighbourServed(work: () => Promise<unknown>): Promise<void> {
  let isDone = false;
  const load = async (): Promise<void> => {
    while (!isDone) expect(await send(PORT.plain, "/[1-20]", "--rate", "50/s")).toBe("200");
  };
  const end = (): void => {
    isDone = true;
  };
  await Promise.all([load(), work().finally(end)]);
  expect(mesh.log("agent-a")).not.toContain("is replaced");
  expect(await mesh.metric("a", "ironmesh_internal_errors_total")).toBe(0);
}

function envoyConfig(): object {
  const typed = (type: string, config = {}) => ({
    name: type,
    typed_config: { "@type": `type.googleapis.com/envoy.extensions.filters.${type}`, ...config },
  });
  const at = (address: string, port: number) => ({
    address: { socket_address: { address, port_value: port } },
  });
  const config = {
    vm_config: { code: { local: { filename: modulePath } } },
    configuration: {
      "@type": "type.googleapis.com/google.protobuf.StringValue",
      value: JSON.stringify(RULES),
    },
  };
  const routes = [{ match: { prefix: "/" }, route: { cluster: "app" } }];
  const http = typed("network.http_connection_manager.v3.HttpConnectionManager", {
    stat_prefix: "edge",
    route_config: { virtual_hosts: [{ name: "all", domains: ["*"], routes }] },
    http_filters: [typed("http.wasm.v3.Wasm", { config }), typed("http.router.v3.Router")],
  });
  const endpoints = [{ lb_endpoints: [{ endpoint: at(ADDRESS.a, PORT.plain) }] }];
  return {
    static_resources: {
      listeners: [{ ...at("127.0.0.1", PORT.envoy), filter_chains: [{ filters: [http] }] }],
      clusters: [{ name: "app", load_assignment: { cluster_name: "app", endpoints } }],
    },
  };
}

beforeAll(async () => {
  if (!can) return;
  chmodSync(directory, 0o755);
  copyFileSync(setUp("coraza"), modulePath);
  mesh = await Mesh.up({ agentArgs: ["--workers", "1"], serverArgs: ["--plugin-dir", directory] });
  await mesh.apply(GATEWAY);
});
afterAll(async () => {
  await mesh?.down();
  rmSync(directory, { recursive: true });
});

describe.skipIf(!can)("a gateway with the default plug-in limits", () => {
  test("parses 200 KB of JSON in Lua four times a second", async () => {
    const file = join(directory, "body.json");
    writeFileSync(
      file,
      JSON.stringify(new Array(5_000).fill({ id: 12, name: "a name", tags: ["x"], n: 1 })),
      { mode: 0o644 },
    );
    await install("lua", { lua: { inlineCode: readFileSync("test/plugins/json.lua", "utf8") } });
    await expectNeighbourServed(async () =>
      expect(await send(PORT.lua, "/[1-8]", "--rate", "4/s", "-d", `@${file}`)).toBe("200"),
    );
  });

  test("serves a neighbour during an endless loop that outlasts the stall detector", async () => {
    await install("lua", {
      lua: { inlineCode: "function envoy_on_request() while true do end end" },
    });
    await expectNeighbourServed(async () => expect(await send(PORT.lua, "/")).toBe("503"));
    await eventually("the log names the field", async () =>
      mesh.log("agent-a").includes("pluginLimits.callbackCpu"),
    );
  });

  test("starts Coraza, and queues the requests of that time", () =>
    expectNeighbourServed(async () => {
      await install("coraza", { wasm: { url: `file://${modulePath}`, pluginConfig: RULES } });
      // On a busy machine, the snapshot does not wait until the module is compiled.
      await eventually(
        "the module is compiled",
        async () => !JSON.stringify(await mesh.status("a")).includes("still loading"),
        PATIENCE_MS,
      );
      expect(await send(PORT.coraza, "/?page=[1-50]", "--parallel", "--parallel-immediate")).toBe(
        "200",
      );
    }));

  test("gives the verdicts of Coraza in Envoy", async () => {
    const options = [
      "--concurrency",
      "1",
      "--disable-hot-restart",
      "--config-yaml",
      JSON.stringify(envoyConfig()),
    ];
    mesh.hosts.spawn("c", [setUp("envoy"), ...options], { uid: 0, log: "envoy" });
    await eventually(
      "Envoy serves",
      async () => (await send(PORT.envoy, "/")) === "200",
      3 * PATIENCE_MS, // Envoy optimises the whole module first
    );
    for (const [status, ...probe] of PROBES)
      expect([probe, await send(PORT.coraza, ...probe), await send(PORT.envoy, ...probe)]).toEqual([
        probe,
        status,
        status,
      ]);
  });

  test("loses no request to Coraza during an upgrade of the agent", () =>
    expectNeighbourServed(async () => {
      expect(await mesh.upgrade("a")).toMatchObject({ code: 0 });
      expect([await send(PORT.coraza, "/"), await send(PORT.coraza, "/", "-A", "nikto")]).toEqual([
        "200",
        "403",
      ]);
    }));
});
