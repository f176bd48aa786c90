// Tests a mesh whose config server, agents and commands all run under Deno. Runs suites of test/e2e
// with the script for Deno instead of the executable.
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import { spawnSync } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { copyDenoScript } from "../support/base/deno-script.ts";
import { canRun } from "../support/hosts/hosts.ts";
import { deno } from "./deno.ts";

if (deno !== undefined && (await canRun("a mesh under Deno"))) underDeno();

function underDeno(): void {
  setDefaultTimeout(400_000);
  const directory = mkdtempSync(join(tmpdir(), "ironmesh-deno-"));
  let script: string;
  beforeAll(() => {
    script = copyDenoScript(directory);
  });
  afterAll(() => rmSync(directory, { recursive: true, force: true }));

  /**
   * Runs the tests of a test/e2e file whose names match `pattern`. Returns how many passed. Throws
   * if any fails or is skipped.
   */
  function suite(name: string, pattern = "."): number {
    const args = ["test", "--timeout", "180000", `./test/e2e/${name}.test.ts`, "-t", pattern];
    const { status, stdout, stderr } = spawnSync(process.execPath, args, {
      encoding: "utf8",
      env: {
        ...process.env,
        IRONMESH_TIER: "full",
        IRONMESH_EXECUTABLE: script,
        IRONMESH_PATIENCE: "6",
        IRONMESH_TEST_RUNTIME: "deno",
      },
    });
    const output = stdout + stderr;
    if (status !== 0 || /^ *\d+ skip$/m.test(output)) throw new Error(output);
    return Number(/^ *(\d+) pass$/m.exec(output)?.[1]);
  }

  test("requests of every shape pass between two hosts, by redirect, name and mTLS", () => {
    expect(suite("traffic/http", "^(requests|bodies|ends)")).toBeGreaterThanOrEqual(8);
  });

  test("connections and the server session pass a path MTU black hole", () => {
    expect(suite("traffic/path-mtu", "both directions.*passes new")).toBe(1);
  });

  test("TCP sockets behave as without a mesh", () => {
    expect(suite("traffic/socket-behavior")).toBe(6);
  });

  test("datagrams keep their DSCP, ECN, TTL and boundaries", () => {
    expect(suite("traffic/datagram-behavior", "IPv4.*same DSCP")).toBe(1);
  });

  test("agents and the config server agree on X25519, which is not post-quantum", () => {
    expect(suite("security/key-exchange")).toBe(2);
  });

  test("agents carry traffic under an imported CA, also while the server restarts", () => {
    expect(suite("security/own-ca", "carries HTTP|server restarts")).toBe(2);
  });

  test("agents and the server reject the identities that another CA may not issue", () => {
    expect(suite("security/shared-root")).toBe(5);
  });

  test("open connections follow a corrected uid", () => {
    expect(suite("security/selector-changes", "a corrected uid")).toBe(1);
  });

  test("a root rotation fails no request, and hosts recover from a compromised root", () => {
    expect(suite("security/root-rotation", "operator's CA|--compromised")).toBe(2);
  });

  test("a staged change is committed across a server's restart, and a bad one is reverted", () => {
    expect(suite("lifecycle/staged", "a good change|requests hang")).toBe(2);
  });

  test("a server is backed up and restored at another address, and quotas are served meanwhile", () => {
    expect(suite("lifecycle/restore")).toBe(2);
  });

  test("go-spiffe uses the Workload API and the bundle endpoint", () => {
    expect(suite("security/spiffe", "^go-spiffe|its opener|a container|a renewal")).toBe(5);
  });

  test("agents and servers send audit records to real collectors", () => {
    expect(suite("observability/audit", "^each collector")).toBe(2);
  });

  test("a revocation reaches every agent, by session or by gossip", () => {
    expect(suite("security/revocation-gossip")).toBe(1);
  });

  test("a mesh moves to Vault's root, with AppRole over HTTPS", () => {
    expect(suite("vault/mesh", "first start|one command")).toBe(2);
  });

  test("an agent checks requests with a rate limit service", () => {
    expect(suite("traffic/rate-limit-service", "^concurrent")).toBe(1);
  });

  test("a gateway terminates client TLS and forwards over mTLS", () => {
    expect(suite("gateways/gateways", "^an agent at the edge (serves|ends|carries)")).toBe(3);
  });

  test("datagrams reach a service outside the mesh", () => {
    expect(suite("traffic/http", "^datagrams to a service outside the mesh")).toBe(1);
  });

  test("a name that the mesh answers for keeps its undeclared TCP and UDP ports", () => {
    const pattern = "ServiceEntry declares one|nft redirect reaches the undeclared ports";
    expect(suite("traffic/names", pattern)).toBe(2);
  });

  test("name resolution, live sessions and a host without its server survive an agent crash", () => {
    expect(suite("lifecycle/lifecycle")).toBeGreaterThanOrEqual(3);
  });

  test("traces, metrics and logs reach a collector behind TLS, a file and `meshctl logs`", () => {
    expect(suite("observability/telemetry")).toBe(5);
  });

  test("`stat` shows a canary, and a tap shows the phases of both agents", () => {
    expect(suite("observability/latency", "^(stat|a tap)")).toBe(2);
  });

  test("Wasm and Lua plug-ins are delivered, survive a restart, and are stopped at their limits", () => {
    expect(suite("security/plugins", "^plug-ins (are installed|restart|that loop)")).toBe(3);
  });

  test("mesh-wide rate limits hold, and survive a crash of the server", () => {
    expect(suite("traffic/quotas")).toBe(4);
  });

  test("a dry run replays the calls that agents recorded", () => {
    expect(suite("security/replay")).toBe(2);
  });

  test("an agent shuts down cleanly and reports a port that it cannot bind", () => {
    expect(suite("lifecycle/start-and-stop")).toBeGreaterThanOrEqual(5);
  });

  test("the demo's check holds in its first five steps, with all hosts under Deno", () => {
    const args = ["test/demo/main.ts", "--runtime", "deno", "--part", "1,2,3,4,5"];
    const { status, stdout, stderr } = spawnSync(process.execPath, args, {
      encoding: "utf8",
      timeout: 300_000,
    });
    console.log(stdout, stderr);
    expect(status).toBe(0);
    expect(stdout.match(/^ok [0-9]+ /gm)).toHaveLength(5);
  });

  test("an agent upgrades in place, and keeps serving if the new file is broken", () => {
    expect(suite("lifecycle/upgrade")).toBe(3);
  });
}
