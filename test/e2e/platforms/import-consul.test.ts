// Compares imported L7 intentions with Consul's real enforcement. A Consul with service-intentions
// configures an Envoy sidecar, and clients with Consul's certificates send requests to it. Consul's
// own intention check cannot evaluate HTTP requests.
import { expect, test } from "bun:test";
import { execFileSync } from "node:child_process";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { connect } from "node:tls";
import fc from "fast-check";
import { meshctl } from "#test/support/base/cli-terminal.ts";
import { freePort } from "#test/support/base/free-port.ts";
import {
  authorizerOf,
  CALLS,
  type Call,
  permissions,
  runImport,
  SERVICES,
} from "#test/support/policy/imported-mesh.ts";
import { TestConsul } from "#test/support/server/consul.ts";

const RUNS = 30;
const CALLERS = ["web", "api", "later"];
const WAIT_MS = 60_000;

const program = (script: string): string =>
  execFileSync("bash", [join(import.meta.dir, "../../peers", script)], {
    encoding: "utf8",
  }).trim();

async function until(what: string, holds: () => Promise<boolean>): Promise<void> {
  const deadline = performance.now() + WAIT_MS;
  while (!(await holds().catch(() => false))) {
    if (performance.now() > deadline) throw new Error(`timed out: ${what}`);
    await Bun.sleep(20);
  }
}

/**
 * Sends the requests on one connection with the identity of `source`, and returns their statuses.
 */
async function statusesOf(
  consul: TestConsul,
  port: number,
  source: string,
  calls: readonly Call[],
) {
  const leaf = `/v1/agent/connect/ca/leaf/${source}`;
  const own = await consul.request<{ CertPEM: string; PrivateKeyPEM: string }>("GET", leaf);
  const keys = { cert: own.CertPEM, key: own.PrivateKeyPEM };
  const socket = connect({ host: "127.0.0.1", port, ...keys, rejectUnauthorized: false });
  const texts = calls.map(({ method, path, headers }) => {
    const lines = Object.entries(headers).map(([name, value]) => `${name}: ${value}\r\n`);
    return `${method} ${path} HTTP/1.1\r\nhost: db\r\ncontent-length: 0\r\n${lines.join("")}\r\n`;
  });
  const statuses: number[] = [];
  socket.write(texts[0] ?? "");
  for await (const chunk of socket) {
    const status = /HTTP\/1\.1 (\d{3})/.exec(String(chunk))?.[1];
    if (status === undefined) continue;
    if (statuses.push(Number(status)) === calls.length) break;
    socket.write(texts[statuses.length] ?? "");
  }
  return statuses;
}

/** Consul, the app `db` and its sidecar. */
async function startSidecar(hasAcl: boolean) {
  const [grpc = 0, admin = 0, port = 0] = await Promise.all([freePort(), freePort(), freePort()]);
  const executable = program("consul-newer");
  const consul = await TestConsul.start({
    executable,
    hasAcl,
    config: { ports: { grpc, grpc_tls: -1 } },
  });
  const app = Bun.serve({ hostname: "127.0.0.1", port: 0, fetch: () => new Response("") });
  const directory = mkdtempSync(join(tmpdir(), "ironmesh-import-"));
  const env = { CONSUL_HTTP_ADDR: consul.url, CONSUL_HTTP_TOKEN: consul.managementToken ?? "" };
  let envoy: Bun.Subprocess | undefined;
  const stop = async (): Promise<void> => {
    envoy?.kill("SIGKILL");
    await Promise.all([app.stop(true), consul.stop()]);
    rmSync(directory, { recursive: true });
  };
  const start = async (): Promise<void> => {
    await consul.request("PUT", "/v1/config", {
      Kind: "service-defaults",
      Name: "db",
      Protocol: "http",
    });
    const SidecarService = { Port: port, Address: "127.0.0.1" };
    const service = { Name: "db", Port: app.port, Connect: { SidecarService } };
    await consul.request("PUT", "/v1/agent/service/register", service);
    const args = ["connect", "envoy", "-bootstrap", "-sidecar-for=db"];
    const addressArgs = [`-grpc-addr=127.0.0.1:${grpc}`, `-admin-bind=127.0.0.1:${admin}`];
    const bootstrap = join(directory, "envoy.json");
    writeFileSync(bootstrap, execFileSync(executable, [...args, ...addressArgs], { env }));
    const options = ["--concurrency", "1", "--disable-hot-restart", "-l", "off"];
    envoy = Bun.spawn([program("envoy"), "-c", bootstrap, ...options, "--drain-time-s", "1"]);
  };
  return { consul, env, port, start, stop };
}

const l4 = fc.record({ Action: fc.constantFrom("allow", "deny") });
const sources = (verdict: fc.Arbitrary<object>) =>
  fc.uniqueArray(
    fc
      .tuple(fc.constantFrom("web", "api", "*"), verdict)
      .map(([Name, rest]) => ({ Name, ...rest })),
    { selector: ({ Name }) => Name },
  );
const sets = fc.boolean().chain((isExact) => {
  const l7 = fc.record({ Permissions: permissions(isExact) });
  return fc.tuple(sources(fc.oneof(l4, l7, l7)), sources(l4));
});

const SHADOWED: [object[], object[]] = [
  [{ Name: "*", Action: "allow" }],
  [{ Name: "web", Action: "deny" }],
];

test.each(["allow", "deny"])(
  "with the default %s, imported policies never allow more than Consul's sidecar, and match it unless a loss is reported",
  async (verdict) => {
    const { consul, env, port, start, stop } = await startSidecar(verdict === "deny");
    const seen = { admitted: 0, refused: 0, exact: 0 };
    let round = 0;
    const compare = async ([own, wide]: [object[], object[]]): Promise<void> => {
      // The sidecar has this round's intentions once it allows this round's marker path and no
      // other.
      const path = `/round/${round++}`;
      const Permissions = [
        { Action: "allow", HTTP: { PathExact: path } },
        { Action: "deny", HTTP: { PathPrefix: "/" } },
      ];
      const write = (Name: string, Sources: readonly object[]) =>
        consul.request("PUT", "/v1/config", { Kind: "service-intentions", Name, Sources });
      await write("*", [...wide, { Name: "marker", Action: "allow" }]);
      await write("db", [...own, { Name: "marker", Permissions }]);
      const marks = [path, "/"].map((one) => ({ method: "GET", path: one, headers: {} }));
      await until("the sidecar's configuration", async () => {
        return `${await statusesOf(consul, port, "marker", marks)}` === "200,403";
      });
      const { resources, exitCode } = await runImport([], { env });
      const admits = authorizerOf(resources, SERVICES);
      for (const source of CALLERS) {
        const statuses = await statusesOf(consul, port, source, CALLS);
        expect(statuses.filter((one) => one === 200 || one === 403).length).toBe(CALLS.length);
        const wrong = CALLS.filter((call, i) => {
          const [ours, theirs] = [admits(source, "db", call), statuses[i] === 200];
          seen[ours ? "admitted" : "refused"]++;
          return ours ? !theirs : theirs && exitCode === 0;
        });
        expect({ source, wrong: wrong.slice(0, 3) }).toEqual({ source, wrong: [] });
      }
      if (exitCode === 0) seen.exact++;
    };
    try {
      await start();
      await fc.assert(fc.asyncProperty(sets, compare), { numRuns: RUNS, endOnFailure: true });
      for (const count of Object.values(seen)) expect(count).toBeGreaterThan(0);
      // The import denies this pair because the sidecar does.
      await compare(SHADOWED);
      const [status] = await statusesOf(consul, port, "web", CALLS.slice(0, 1));
      expect(status).toBe(verdict === "allow" ? 403 : 200);
      if (verdict === "deny") await expectFilteringStops(consul, env);
    } finally {
      await stop();
    }
  },
);

async function expectFilteringStops(consul: TestConsul, env: Record<string, string>) {
  const run = async (name: string, rules: string) => {
    const others =
      'agent_prefix "" { policy = "read" } node_prefix "" { policy = "read" } operator = "read"';
    const CONSUL_HTTP_TOKEN = await consul.tokenFor(name, `${rules} ${others}`);
    return meshctl(["resource", "import", "consul"], { env: { ...env, CONSUL_HTTP_TOKEN } });
  };
  const weak = await run("weak", 'service "web" { policy = "read" }');
  expect([weak.exitCode, weak.out]).toEqual([1, ""]);
  expect(weak.err).toContain("hides a part of");
  const enough = await run("reader", 'service_prefix "" { policy = "read" intentions = "read" }');
  expect(enough.out).toBe((await meshctl(["resource", "import", "consul"], { env })).out);
}
