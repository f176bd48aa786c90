// Tests that TCP connections on every path survive upgrades while bytes flow, and that the old
// processes exit without waiting for them. Restarts and kills need systemd: see
// test/vm/sessions.test.ts.
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import { readdirSync, readlinkSync, writeFileSync } from "node:fs";
import { copyAtomicSync } from "#agent/io/atomic-file.ts";
import { isRunning } from "#agent/io/host-files.ts";
import type { HoldJob } from "#test/e2e/programs/held-connections.ts";
import { type Member, Mesh } from "#test/e2e/support/mesh.ts";
import { BACKEND, UID } from "#test/e2e/support/ports.ts";
import { copyDenoScript } from "#test/support/base/deno-script.ts";
import { ADDRESS, canRun, eventually, type HostName } from "#test/support/hosts/hosts.ts";

setDefaultTimeout(600_000);
const can = await canRun("connections that move in an upgrade");
const QUIET = 400;
const PATIENCE_MS = 90_000;
let mesh: Mesh;
const pids: number[] = [];

beforeAll(async () => {
  if (can) mesh = await Mesh.up();
});
afterAll(async () => {
  for (const pid of pids) if (isRunning(pid)) process.kill(pid, "SIGKILL");
  await mesh?.down();
});

const descriptorsOf = (pid: number): number => readdirSync(`/proc/${pid}/fd`).length;

async function upgrade(host: Member): Promise<number> {
  const { pid } = await mesh.untilServing(host);
  const { code, stderr } = await mesh.upgrade(host);
  expect(`${code} ${stderr}`).toBe("0 ");
  pids.push((await mesh.untilServing(host)).pid);
  return pid;
}

test.skipIf(!can)(
  "connections survive upgrades: between agents, on one host, and from and to hosts without an agent",
  async () => {
    const { vip4 } = await mesh.vipOf("raw.default.mesh");
    const stop = `${mesh.hosts.directory}/stop`;
    const program = await mesh.hosts.nodeProgram(
      new URL("../programs/held-connections.ts", import.meta.url).pathname,
    );
    await mesh.world.run(
      (kit, port) =>
        void kit
          .createServer({ allowHalfOpen: true }, (socket) =>
            socket.on("error", () => {}).pipe(socket),
          )
          .listen(port),
      BACKEND.echo,
    );
    const clients: readonly (readonly [string, HostName, number, Omit<HoldJob, "stop">])[] = [
      ["mesh", "a", UID.client, { host: vip4, port: 9000, quiet: QUIET, busy: 2 }],
      ["own", "b", UID.backend, { host: vip4, port: 9000, quiet: 3, busy: 1 }],
      ["outsider", "c", UID.outside, { host: ADDRESS.b, port: BACKEND.echo, quiet: 3, busy: 1 }],
      ["stranger", "a", UID.client, { host: ADDRESS.c, port: BACKEND.echo, quiet: 3, busy: 1 }],
    ];
    for (const [log, host, uid, job] of clients) {
      mesh.hosts.spawn(host, ["node", program, JSON.stringify({ ...job, stop })], { uid, log });
      await eventually(
        `client ${log} is ready`,
        () => mesh.log(log).includes("ready"),
        PATIENCE_MS,
      );
    }
    const [bun, deno] = ["dist/meshctl", copyDenoScript(mesh.hosts.publicDir.directory)];
    // Each runtime hands over to itself and to the other one.
    const rounds = [
      [bun, "a"],
      [deno, "b"],
      [deno, "a", "b"],
      [bun, "a", "b"],
    ] as const;
    for (const [build, ...hosts] of rounds) {
      copyAtomicSync(build, mesh.executable ?? "", 0o755);
      const old = await Promise.all(hosts.map(upgrade));
      expect(readlinkSync(`/proc/${pids.at(-1)}/exe`)).toEndWith(
        build === bun ? "/meshctl" : "/deno",
      );
      await eventually("the old processes exit", () => !old.some(isRunning), PATIENCE_MS);
    }
    const resumed = () => mesh.metric("a", "ironmesh_connections_resumed_total");
    await eventually(
      "all connections are resumed",
      async () => (await resumed()) >= QUIET + 2,
      PATIENCE_MS,
    );
    writeFileSync(stop, "");
    for (const [log] of clients) {
      const outcome = await eventually(
        `client ${log} ends`,
        () => /^\{.*\}$/m.exec(mesh.log(log))?.[0],
        PATIENCE_MS,
      );
      expect({ log, ...JSON.parse(outcome) }).toEqual({ log, failures: [], isBusy: true });
    }
    for (const host of ["a", "b"] as const) {
      await eventually(
        "all connections and descriptors are closed",
        async () =>
          (await mesh.status(host))?.openConnections === 0 &&
          descriptorsOf((await mesh.untilServing(host)).pid) < QUIET / 2,
        20_000,
      );
      expect(await mesh.metric(host, "ironmesh_internal_errors_total")).toBe(0);
    }
  },
);
