// Tests `meshctl check` with real agents: it finds nothing on a healthy host, and reports each
// injected fault.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { chmodSync } from "node:fs";
import type { Finding } from "#cli/host/finding.ts";
import { type Member, Mesh } from "#test/e2e/support/mesh.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";

const can = await canRun("meshctl check");
let mesh: Mesh;

beforeAll(async () => {
  if (can) mesh = await Mesh.up();
});
afterAll(() => mesh?.down());

/**
 * Checks that depend on the test machine (its time daemon, its other processes) rather than on the
 * mesh.
 */
const OF_THE_MACHINE = ["daemon", "process", "demo"];

interface CheckResult {
  readonly code: number;
  readonly problems: readonly Finding[];
  readonly all: readonly Finding[];
}
async function check(host: Member): Promise<CheckResult> {
  const { code, stdout } = await mesh.check(host);
  const { findings: all } = JSON.parse(stdout) as { readonly findings: readonly Finding[] };
  const problems = all.filter(
    (one) => one.level !== "ok" && !OF_THE_MACHINE.includes(one.check) && one.group !== "host",
  );
  return { code, problems, all };
}

describe.skipIf(!can)("meshctl check", () => {
  for (const host of ["a", "b"] as const) {
    test(`finds nothing wrong on a host of a healthy mesh: host ${host}`, async () => {
      const { code, problems, all } = await check(host);
      // Port 8090 is declared but has no listener.
      expect(problems.filter(({ group }) => group !== "workloads")).toEqual([]);
      expect(code).toBe(0);
      const texts = all.map(({ message: found }) => found).join("\n");
      expect(texts).toContain(`knows this host as ${host}`);
      expect(texts).toMatch(/^\S+ is 240\.240\.\d+\.\d+$/m);
      expect(texts).toContain("the rules are as planned");
      expect(texts).toMatch(/^within \d\.\d s of https:/m);
    });
  }

  test("warns about a declared port without a listener", async () => {
    const { problems } = await check("b");
    expect(problems).toMatchObject([
      { group: "workloads", check: "not-listening", message: expect.stringContaining("8090") },
    ]);
  });

  test("reports a key file that other users can read", async () => {
    const path = `${mesh.stateOf("agent-a")}/host.json`;
    chmodSync(path, 0o644);
    const { code, problems } = await check("a");
    chmodSync(path, 0o600);
    expect(code).toBe(1);
    expect(problems).toMatchObject([{ check: "mode", hint: `chmod 600 ${path}` }]);
  });

  test("reports an unreachable config server and the lost session", async () => {
    await mesh.kill("server");
    await eventually(
      "the agent reports that it is disconnected",
      async () => (await mesh.status("a"))?.server.isConnected === false,
    );
    const { code, problems } = await check("a");
    expect(code).toBe(1);
    expect(
      problems.filter(({ level }) => level === "error").map(({ check: name }) => name),
    ).toEqual(["reach", "session"]);
    mesh.startServer();
    await eventually(
      "the agent reconnects",
      async () => (await mesh.status("a"))?.server.isConnected === true,
      20_000,
    );
  });

  test("reports a killed agent as not running, and finds its rules intact", async () => {
    await mesh.kill("a");
    const { code, problems } = await check("a");
    expect(code).toBe(1);
    expect(problems).toMatchObject([{ check: "not-running" }]);
    mesh.startAgent("a");
    await mesh.untilServing("a");
    // The agent serves from disk before it has a session with the server.
    const isWell = await eventually(
      "meshctl check passes",
      async () => (await check("a")).code === 0,
    );
    expect(isWell).toBe(true);
  });
});
