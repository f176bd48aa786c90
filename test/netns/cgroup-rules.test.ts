// Tests that the agent compares and replaces cgroup rules without listing them. To print a rule
// whose cgroup is gone, nft searches all of /sys/fs/cgroup.

import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { existsSync, mkdirSync, rmdirSync, statSync } from "node:fs";
import { cgroupRoot } from "#agent/os/host/slice.ts";
import { hostRunner } from "#agent/os/process/exec.ts";
import { isFullTier } from "#test/support/base/full-tier.ts";
import type { Job, Outcome } from "./support/cgroup-rules-job.ts";
import { canRun, Lab, PEER } from "./support/lab.ts";
import { BACKENDS, inputFor, planned } from "./support/redirect-plan.ts";

const root = cgroupRoot();
const lacks = root === undefined ? "rules for cgroups: there are no cgroups v2 here" : undefined;
if (lacks !== undefined) console.error(`SKIPPED ${lacks}`);

describe.skipIf(!canRun("rules for cgroups") || lacks !== undefined)("rules for cgroups", () => {
  const paths = ["old", "new"].map((name) => `imtest${process.pid}-${name}`);
  const [oldPath = "", newPath = ""] = paths;
  let lab: Lab;
  beforeAll(async () => {
    lab = await Lab.up();
    for (const path of paths) mkdirSync(`${root}/${path}`);
  });
  afterAll(async () => {
    for (const path of paths) if (existsSync(`${root}/${path}`)) rmdirSync(`${root}/${path}`);
    await lab.down();
  });

  const planFor = (path: string) => {
    const owner = { is: "cgroup", path, inode: statSync(`${root}/${path}`).ino } as const;
    const task = { name: "shop/jobs", outboundPort: 14_490, owner, appPorts: [8_000] };
    const workloads = [...inputFor(BACKENDS[2]).workloads, task];
    return planned(BACKENDS[2], { workloads, resolvers: [PEER.ip] });
  };
  /**
   * Runs the job in the host's namespace, like the agent. It remounts the cgroups, because `ip
   * netns exec` hides them.
   */
  const run = async (job: Job): Promise<Outcome> => {
    const mounted = ["sh", "-ec", 'mount -t cgroup2 none /sys/fs/cgroup; exec "$@"', "sh"];
    const program = [
      process.execPath,
      new URL("./support/cgroup-rules-job.ts", import.meta.url).pathname,
    ];
    const runner = hostRunner(["ip", "netns", "exec", lab.host, ...mounted]);
    const ran = await runner.run(program, JSON.stringify(job));
    expect(ran.stderr).toBe("");
    return JSON.parse(ran.stdout) as Outcome;
  };
  const nft = async (text: string): Promise<void> =>
    expect((await lab.runner.run(["nft", text])).stderr).toBe("");

  test("are replaced without a listing when their cgroup is gone, and DNS capture continues", async () => {
    expect(await run({ plan: planFor(oldPath) })).toMatchObject({ changed: true, after: [] });
    rmdirSync(`${root}/${oldPath}`);
    const outcome = await run({
      plan: planFor(newPath),
      first: `add element inet ironmesh dns_ip { ${PEER.ip} . udp . 53 timeout 1m }`,
    });
    expect(outcome).toMatchObject({ backend: "nft", changed: true, after: [], listings: [] });
    expect(outcome.before).toContain("chain owner has rules that differ from the plan");
    expect(outcome.loaded).toMatch(/set dns_ip .*elements = \{ 10\.77\.1\.2 \. udp \. 53 \}/);
  });

  test("are left alone while they are as planned", async () => {
    const outcome = await run({ plan: planFor(newPath) });
    expect(outcome).toMatchObject({ before: [], changed: false, listings: [] });
  });

  test("do not hide changes that other programs made to the table", async () => {
    await nft("insert rule inet ironmesh owner meta skuid 7 return");
    await nft("add chain inet ironmesh foreign");
    await nft("flush set inet ironmesh endpoints_ip");
    const outcome = await run({ plan: planFor(newPath) });
    expect(outcome).toMatchObject({ changed: true, after: [], listings: [] });
    expect(outcome.before).toEqual([
      "chain owner has rules that differ from the plan",
      "chain foreign is not planned",
      "endpoint 10.77.1.1 . tcp . 7000 is missing",
    ]);
  });

  if (isFullTier)
    test("do not hide a dormant table or a changed base chain", async () => {
      await nft("add chain inet ironmesh nat_output { policy drop; }");
      await nft("add table inet ironmesh { flags dormant; }");
      const outcome = await run({ plan: planFor(newPath) });
      expect(outcome).toMatchObject({ changed: true, after: [], listings: [] });
      expect(outcome.before).toEqual([
        "table inet ironmesh is dormant, so its rules see no packet",
        expect.stringMatching(/^chain nat_output .* priority -101; policy drop;` instead of/),
      ]);
    });
});
