// Tests the `meshctl host redirect` command, without changing the host.
import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { hostRunner } from "#agent/os/process/exec.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { ownerOfDirectory, runRedirect } from "./command.ts";
import type { HostOwners, RedirectSettings } from "./redirect-input.ts";

const settings: RedirectSettings = {
  backend: "nft",
  mode: "declared",
  agentUid: 777,
  hostListenerPort: 15001,
  inboundPort: 15006,
  containerPort: 15007,
  meshPort: 15008,
  dnsPort: 15053,
  resolvers: ["10.0.0.53"],
  hasIpv6: true,
  exclusions: { uids: [], cidrs: [], ports: [] },
  sshPorts: [22],
  guardPipe: "/nowhere/guard",
};
const golden = new URL("../../test/golden/canary/snapshot.json", import.meta.url);
const deps = (snapshot: Snapshot | undefined) => ({
  runner: hostRunner(),
  owners: { uidOf: () => 1234, sliceOf: () => ({ is: "absent" }) as const, bridges: () => [] },
  loadSnapshot: () => Promise.resolve(snapshot),
});

test("the plan is printed from the snapshot on disk, without touching the host", async () => {
  const { snapshot } = JSON.parse(readFileSync(golden, "utf8"));
  const outcome = await runRedirect("plan", settings, deps(snapshot));
  expect(outcome).toMatchObject({ is: "done", text: expect.stringContaining("777") });
});

test("an unknown user is reported, and the plan is made for all other workloads", async () => {
  const { snapshot } = JSON.parse(readFileSync(golden, "utf8"));
  const [first] = (snapshot as Snapshot).workloads;
  const selector = { is: "user", user: "nobody-here" } as const;
  const changed = { ...snapshot, workloads: [{ ...first, selector }] };
  const owners = {
    uidOf: () => undefined,
    sliceOf: () => ({ is: "unknown" }) as const,
    bridges: () => [],
  };
  const outcome = await runRedirect("plan", settings, { ...deps(changed), owners });
  const text = outcome.is === "done" ? outcome.text : "";
  expect(text).toEndWith(
    `# workload ${first?.namespace}/${first?.name}: this host has no user nobody-here\n`,
  );
  expect(text).toContain("other processes use the host identity");
});

test("a conflicting Workload does not keep others from being redirected and guarded", async () => {
  const { snapshot } = JSON.parse(readFileSync(golden, "utf8")) as { snapshot: Snapshot };
  const [first] = snapshot.workloads;
  if (first?.ports[0] === undefined) throw new Error("the golden snapshot has no workload");
  const ssh = { ...first, name: "ssh", selector: { is: "uid", uid: 777 }, outboundPort: 14_578 };
  const twin = { ...first, name: "twin", ports: [], outboundPort: 14_994 };
  const ports = [
    { ...first.ports[0], appPort: 22 },
    { ...first.ports[0], appPort: 8_022 },
  ];
  const changed = { ...snapshot, workloads: [first, { ...ssh, ports }, twin] } as Snapshot;
  const outcome = await runRedirect("plan", settings, deps(changed));
  const text = outcome.is === "done" ? outcome.text : "";
  for (const port of [first.ports[0].appPort, 8_022]) expect(text).toContain(`${port}`);
  expect(text).toContain("ssh: uid 777 is the agent's own");
  expect(text).toContain("port 22 carries your SSH session");
  expect(text).toContain("the kernel could not tell them apart");
});

test("apply fails with a hint on a host that never had a configuration", async () => {
  const outcome = await runRedirect("apply", settings, deps(undefined));
  expect(outcome).toMatchObject({
    is: "failed",
    reason: expect.stringContaining("start the agent once"),
  });
});

test("an agent uid of 0 is refused, because its traffic could not be distinguished", async () => {
  const { snapshot } = JSON.parse(readFileSync(golden, "utf8"));
  const outcome = await runRedirect("plan", { ...settings, agentUid: 0 }, deps(snapshot));
  expect(outcome).toMatchObject({ is: "failed", reason: expect.stringContaining("agentUid") });
});

test("the owner of the state directory is read, and a missing directory has none", () => {
  expect(ownerOfDirectory(import.meta.dir)).toBeNumber();
  expect(ownerOfDirectory(`${import.meta.dir}/nonexistent`)).toBeUndefined();
});

test("a host-network container gets a rule by its cgroup, and is reported if none can match", async () => {
  const { snapshot } = JSON.parse(readFileSync(golden, "utf8"));
  const selector = { is: "container", container: "jobs" };
  const given = deps({ ...snapshot, workloads: [{ ...snapshot.workloads[0], selector }] });
  const planWith = async (cgroupOf: NonNullable<HostOwners["cgroupOf"]>): Promise<string> => {
    const runner = {
      ...given.runner,
      run: async () => ({ code: 0, stdout: "", stderr: "" }),
    };
    const owners = { ...given.owners, cgroupOf, cgroupOfContainer: () => "docker/1f0c" };
    const outcome = await runRedirect("plan", settings, { ...given, owners, runner });
    return outcome.is === "done" ? outcome.text : "";
  };
  const ofVersion2 = await planWith((path) => ({ is: "cgroup", path, inode: 1 }));
  expect(ofVersion2).toContain('socket cgroupv2 level 2 "docker/1f0c"');
  expect(await planWith(() => undefined)).toContain("no net_cls class id for container jobs");
});
