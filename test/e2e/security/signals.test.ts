// Sends SIGHUP, SIGUSR1 and SIGUSR2 to all of our processes. Host b and the server run under Deno.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { execFileSync } from "node:child_process";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { timed } from "#test/e2e/support/timed.ts";
import { canRun } from "#test/support/hosts/hosts.ts";

const can = await canRun("signals");
let mesh: Mesh;
if (can)
  beforeAll(async () => {
    mesh = await Mesh.up({ underDeno: ["b", "server"] });
  });
afterAll(() => mesh?.down());

const run = (program: string, ...args: string[]): string[] =>
  execFileSync(program, args, { encoding: "utf8" }).trim().split("\n");

function daemonsOf(host: "a" | "b" | "c"): number[] {
  const pids = run("ip", "netns", "pids", mesh.hosts.namespaceOf(host)).join();
  const isOurs = new RegExp(`^ *\\d+ +(?:${UID.agent}|${UID.server}) .*(?: --state-dir |nft -i)`);
  return run("ps", "-ww", "-o", "pid=,uid=,args=", "-p", pids)
    .filter((line) => isOurs.test(line))
    .map((line) => Number.parseInt(line, 10));
}

timed(can, "a stray signal", () => {
  test.each([
    ["a", 2],
    ["b", 2],
    ["c", 1],
  ] as const)("ends no process on host %s, and opens no debugger", async (host, count) => {
    const before = daemonsOf(host);
    expect(before).toHaveLength(count);
    for (const signal of ["SIGUSR1", "SIGUSR2", "SIGHUP"]) {
      for (const pid of before) process.kill(pid, signal);
      await (host === "c" ? mesh.meshctl("get", "workloads") : mesh.untilServing(host));
      expect((await mesh.hosts.run(host, ["ss", "-ltn"], { uid: 0 })).stdout).not.toContain(
        ":9229",
      );
      expect(daemonsOf(host)).toEqual(before);
    }
  });
});
