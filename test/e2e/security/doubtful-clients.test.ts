// Tests that a process gets its own identity or none, while its Workload has no rule or no grant.

import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { spawnSync } from "node:child_process";
import { cgroupRoot } from "#agent/os/host/slice.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { TASK_APP, untilAcked, untilText } from "#test/e2e/support/platforms.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { WireCapture } from "#test/e2e/support/wire-capture.ts";
import { ADDRESS, canRun } from "#test/support/hosts/hosts.ts";

const can = await canRun("clients in doubt");
const SLICE = `ironmeshdoubt${process.pid}.slice`;
const PORT = 8_960;
const workload = (name: string, process: string, more = ""): string => `
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: ${name} }
spec: { hosts: [b], serviceAccount: ${name}, process: { ${process} }, ${more} }`;
let mesh: Mesh;

beforeAll(async () => {
  if (!can) return;
  mesh = await Mesh.up({
    prepare: async (hosts) => {
      hosts.mountCgroups = "mount -t cgroup2 none /sys/fs/cgroup";
    },
  });
  await mesh.meshctl("host", "grant", "add", "b", "default/app", "default/sliced");
  const env = ["env", "NAME=app", `PORT=${PORT}`];
  mesh.hosts.spawn("b", [...env, "node", "-e", TASK_APP], { uid: UID.chat, log: "app" });
  // With a probe that fails, local calls to the host's address skip mTLS.
  const served = `services: [{ name: app, ports: [{ port: ${PORT}, protocol: HTTP }] }], probe: { tcpSocket: { port: 1 } }`;
  await mesh.apply(
    workload("app", `uid: ${UID.chat}`, served) + workload("sliced", `slice: ${SLICE}`),
  );
  await untilAcked(mesh);
});
afterAll(async () => {
  await mesh?.down();
  spawnSync("rmdir", [`${cgroupRoot()}/${SLICE}`]);
});

const CALL = `curl -sm5 ${ADDRESS.b}:${PORT} || printf rejected`;
const run = async (script: string, uid = 0): Promise<string> =>
  (await mesh.hosts.run("b", ["sh", "-c", script], { uid })).stdout;

describe.skipIf(!can)("a process in doubt", () => {
  test.each(["created", "created again"])(
    "never has the host's identity in a slice that has just been %s",
    async () => {
      await untilText("app called by", () => run(CALL));
      const slice = `/sys/fs/cgroup/${SLICE}`;
      const calls = `for i in $(seq 300); do r=$(${CALL}); echo "$r"; case $r in *sliced) break;; esac; sleep 0.02; done`;
      const lines = await run(
        `rmdir ${slice}; mkdir ${slice}; echo $$ >${slice}/cgroup.procs; ${calls}`,
      );
      expect(lines.split("\n").filter((line) => line.includes("called by"))).toEqual([
        "app called by sliced",
      ]);
    },
  );

  test("has no identity on local connections until its Workload has the grant", async () => {
    await mesh.apply(workload("ungranted", `uid: ${UID.unmanaged}`));
    await untilAcked(mesh);
    expect(await run(CALL, UID.unmanaged)).toBe("rejected");
    await mesh.meshctl("host", "grant", "add", "b", "default/ungranted");
    await untilText("app called by ungranted", () => run(CALL, UID.unmanaged));
  });

  test("gets no plaintext from members after its grant is revoked", async () => {
    await mesh.meshctl("host", "grant", "remove", "b", "default/app", "--yes");
    await untilAcked(mesh);
    const capture = await WireCapture.start(mesh.hosts, ["-i", "any", "--immediate-mode", "tcp"]);
    const curl = ["curl", "-sfm5", `${ADDRESS.b}:${PORT}/a-secret-path`];
    const { code } = await mesh.hosts.run("a", curl, { uid: UID.client });
    expect([code === 0, (await capture.stop()).includes("a-secret-path")]).toEqual([false, false]);
  });
});
