// One host with 500 workloads. Each has its own user, identity, port and probe.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { timed } from "#test/e2e/support/timed.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";
import type { Remote } from "#test/support/hosts/remote.ts";
import type { Kit } from "#test/support/hosts/remote-kit.ts";

/** Each number is a workload's uid and port. */
const NUMBERS = Array.from({ length: 500 }, (_, i) => 21_000 + i);
const workload = (n: number): string => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: w${n} }
spec:
  hosts: [b]
  serviceAccount: w${n}
  process: { uid: ${n} }
  probe: { tcpSocket: { port: ${n} } }
  services:
    - name: w${n}
      ports:
        - { name: http, port: 80, targetPort: ${n}, protocol: HTTP }
        - { name: udp, port: 80, targetPort: ${n}, protocol: UDP }`;

/** One process of root plays all users, because a socket belongs to the effective user that opens it. */
async function serve(kit: Kit, numbers: readonly number[]): Promise<void> {
  for (const n of numbers) {
    process.seteuid?.(n);
    const server = kit.createHttpServer(({ headers }, response) =>
      response.end(
        `${/URI=.*\/sa\/(\w+)/.exec(`${headers["x-forwarded-client-cert"]}`)?.[1]} to w${n}`,
      ),
    );
    await new Promise<void>((resolve) => server.listen(n, resolve));
    await kit.hearDatagrams(n);
    process.seteuid?.(0);
  }
}

/** Returns the first call that fails. `asEach`: each workload calls the next. */
async function callAll(kit: Kit, numbers: readonly number[], asEach: boolean): Promise<string> {
  for (const [i, n] of numbers.entries()) {
    const from = numbers.at(i - 1) ?? 0;
    if (asEach) process.seteuid?.(from);
    const body = await fetch(`http://w${n}`).then((response) => response.text(), String);
    const isHeard = await kit.ask(`w${n}`, 80, "hello", 10_000);
    if (asEach) process.seteuid?.(0);
    if (body !== `${asEach ? `w${from}` : "client"} to w${n}` || !isHeard)
      return `w${n}: ${body}; UDP: ${isHeard}`;
  }
  return "";
}

timed(await canRun("many workloads"), "500 workloads on one host", () => {
  let mesh: Mesh;
  let local: Remote;
  let remote: Remote;
  let logWhenApplied: string;
  const expectAllToWork = async (): Promise<void> => {
    expect(await local.run(callAll, NUMBERS, true)).toBe("");
    expect(await remote.run(callAll, NUMBERS, false)).toBe("");
  };

  beforeAll(async () => {
    mesh = await Mesh.up({
      agentArgsOnA: ["--workers", "1"],
      agentArgs: ["--workers", "3", "--access-log", "errors"],
    });
    [local, remote] = [await mesh.remote("b", 0), await mesh.remote("a", UID.client)];
    await (await mesh.remote("b", 0)).run(serve, NUMBERS);
    await mesh.meshctl("host", "grant", "add", "b", ...NUMBERS.map((n) => `default/w${n}`));
    await mesh.apply(NUMBERS.map(workload).join("\n---"));
    logWhenApplied = mesh.log("agent-b");
    const isReady = async () => (await remote.run(callAll, NUMBERS, false)) === "";
    await eventually("all pass their probe", isReady, 40_000).catch(() => {});
  }, 300_000);
  afterAll(() => mesh?.down());

  test("each has its certificate when `apply --wait` returns", () => {
    expect(NUMBERS.filter((n) => !logWhenApplied.includes(`/sa/w${n}","notAfter"`))).toEqual([]);
  });

  test("each serves, and calls with its own identity", async () => {
    await expectAllToWork();
    expect(await mesh.status("b")).toMatchObject({ warnings: [], threadsReplaced: 0 });
  });

  test("also after a restart without the server", async () => {
    mesh.signalServer("SIGSTOP");
    await mesh.kill("b", "SIGTERM");
    mesh.startAgent("b");
    await mesh.untilServing("b");
    await eventually("the agent is ready", () => mesh.isReady("b"));
    expect(
      await local.run(callAll, NUMBERS, true).finally(() => mesh.signalServer("SIGCONT")),
    ).toBe("");
  });

  test("also after an upgrade", async () => {
    expect(await mesh.upgrade("b")).toMatchObject({ code: 0 });
    await expectAllToWork();
  });
});
