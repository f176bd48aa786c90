// Tests real agents and a server on full disks, and a host that lost its snapshot (ADR 95). The
// state directories of agent b and of the server are small tmpfs mounts.

import { afterAll, beforeAll, expect } from "bun:test";
import { spawnSync } from "node:child_process";
import {
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  symlinkSync,
  truncateSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { type Member, Mesh } from "#test/e2e/support/mesh.ts";
import { BACKEND, UID } from "#test/e2e/support/ports.ts";
import { testIf } from "#test/support/base/test-if.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";

const can = await canRun("full disks");
const test = testIf(can);
const mounts: string[] = [];
const serverArgs = ["--certificate-lifetime", "24s"];
let mesh: Mesh;

beforeAll(async () => {
  if (!can) return;
  mesh = await Mesh.up({
    serverArgs,
    prepare: async (hosts) => {
      for (const name of ["agent-b", "server"]) {
        // Outside the hosts' directory, which a failed start removes.
        const path = mkdtempSync(`${tmpdir()}/ironmesh-disk-`);
        const options = ["-t", "tmpfs", "-o", "size=8m,mode=0700", "tmpfs", path];
        if (spawnSync("mount", options).status !== 0) throw new Error(`cannot mount ${path}`);
        mounts.push(path);
        symlinkSync(path, `${hosts.directory}/state-${name}`);
      }
    },
  });
});
afterAll(async () => {
  await mesh?.down();
  for (const path of mounts) {
    spawnSync("umount", ["--lazy", path]);
    rmSync(path, { recursive: true });
  }
});

/** Returns the function that frees the space again. */
function fill(name: string): () => void {
  const path = `${mesh.stateOf(name)}/filler`;
  expect(() => writeFileSync(path, new Uint8Array(8 << 20))).toThrow("ENOSPC");
  return () => rmSync(path);
}

/** When each stored certificate of a host expires. The agent renews them at different times. */
function storedExpiriesMs(host: Member): number[] {
  const directory = `${mesh.stateOf(`agent-${host}`)}/identities`;
  const names = readdirSync(directory).filter((name) => name.endsWith(".json"));
  expect(names).toHaveLength(2); // the host's certificate and its workload's
  return names.map((name) => JSON.parse(readFileSync(`${directory}/${name}`, "utf8")).notAfterMs);
}
const storedUntilMs = (host: Member): number => Math.max(...storedExpiriesMs(host));

const codeOf = async (path: string): Promise<string | undefined> =>
  (await mesh.curl("-m", "5", `http://web${path}`).catch(() => undefined))?.code;
const untilServed = () =>
  eventually("a request to b succeeds", async () => (await codeOf("/")) === "200", 30_000);

/** The status that a client without an agent gets from the app's port. `000`: no response. */
async function plaintextCode(path = "/"): Promise<string> {
  const url = `http://${ADDRESS.b}:${BACKEND.http}${path}`;
  const curl = ["curl", "-s", "-m", "2", "-o", "/dev/null", "-w", "%{http_code}", url];
  return (await mesh.hosts.run("c", curl, { uid: UID.outside })).stdout;
}

const deny = (path: string): string => `
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: deny }
spec:
  selector: { matchLabels: { app: backend } }
  action: DENY
  rules: [{ to: [{ operation: { paths: ["${path}"], ports: ["${BACKEND.http}"] } }] }]`;

test("a host with a full disk serves beyond its stored certificates, and returns after a crash", async () => {
  await untilServed();
  const free = fill("agent-b");
  while (Date.now() < storedUntilMs("b") + 2_000) {
    expect(await codeOf("/")).toBe("200");
    await Bun.sleep(200);
  }
  expect(await mesh.metric("b", "ironmesh_state_write_failed")).toBe(1);
  expect((await mesh.check("b")).stdout).toContain("the disk is full (ENOSPC)");
  expect(await mesh.meshctl("status")).toContain("NOT STORED");
  await mesh.kill("b");
  mesh.startAgent("b");
  await untilServed();
  free();
  await eventually(
    "the agent stores its state",
    async () => (await mesh.metric("b", "ironmesh_state_write_failed")) === 0,
  );
  expect(Math.min(...storedExpiriesMs("b"))).toBeGreaterThan(Date.now());
});

test("a staged change ends when the server's disk fills up, and does not continue later", async () => {
  await untilServed();
  const file = `${mesh.hosts.directory}/staged.yaml`;
  const head = "apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: { name: web }";
  const route = "{ route: [{ destination: { host: web } }], timeout: 9s }";
  writeFileSync(file, `{ ${head}, spec: { hosts: [web], http: [${route}] } }`);
  const status = async () => (await mesh.operate("rollout", "stage", "status")).stdout;
  const applied = mesh.operate("apply", "-f", file, "--stage-duration", "8s", "--yes");
  await eventually("the stages begin", async () => (await status()).includes("running"), 30_000);
  const free = fill("server");
  const { code, stderr } = await applied.finally(free);
  expect([code, stderr]).toEqual([1, expect.stringContaining("the config server's disk is full")]);
  await eventually("it is rolled back", async () => /rolled.back/.test(await status()), 30_000);
});

test("a server with a full disk reports it, restarts, and readmits hosts whose certificates expired", async () => {
  const free = fill("server");
  await expect(mesh.apply(deny("/other"))).rejects.toThrow("the config server's disk is full");
  await mesh.kill("server");
  spawnSync("sh", ["-c", `cat /dev/zero >>${mesh.stateOf("server")}/filler`]);
  await eventually(
    "all certificates of a expire",
    () => Date.now() > storedUntilMs("a") + 1_000,
    30_000,
  );
  expect(await codeOf("/")).not.toBe("200");
  serverArgs.length = 0; // the later tests keep the server down for longer
  mesh.startServer();
  await untilServed();
  free();
  await eventually("the audit has the return", async () =>
    (await mesh.meshctl("auth", "audit")).includes("host a came back"),
  );
  await mesh.apply(deny("/other"));
});

test("a host that lost its snapshot keeps its ports closed, also after a boot without a server", async () => {
  expect(await plaintextCode()).toBe("200");
  await mesh.kill("server");
  await mesh.kill("b");
  for (const name of ["sources", "compiled"])
    truncateSync(`${mesh.stateOf("agent-b")}/snapshot/${name}.json`);
  const removeRules = async (): Promise<void> => {
    expect((await mesh.redirect("b", "remove")).code).toBe(0);
    expect(await plaintextCode()).toBe("200");
  };
  await removeRules();
  expect((await mesh.redirect("b", "apply", "--boot")).stderr).toContain("configuration is lost");
  expect(await plaintextCode()).toBe("000");
  await removeRules();
  mesh.startAgent("b");
  await eventually(
    "the agent applies rules",
    async () => (await mesh.status("b"))?.redirect.isApplied,
  );
  expect(await plaintextCode()).toBe("000");
  expect((await mesh.status("b"))?.warnings.map(({ code }) => code)).toContain("snapshot_lost");
  expect(await mesh.isReady("b")).toBe(false);
  mesh.startServer();
  await untilServed();
  expect(await plaintextCode()).toBe("200");
  expect((await mesh.status("b"))?.warnings).toEqual([]);
});

test("a client host that lost its snapshot sends no plaintext to an endpoint", async () => {
  const byAddress = async (): Promise<string | undefined> =>
    (await mesh.curl("-m", "2", `http://${ADDRESS.b}:${BACKEND.http}/`).catch(() => undefined))
      ?.code;
  await mesh.kill("server");
  await mesh.kill("a");
  for (const name of ["sources", "compiled"])
    truncateSync(`${mesh.stateOf("agent-a")}/snapshot/${name}.json`);
  expect((await mesh.redirect("a", "remove")).code).toBe(0);
  expect(await byAddress()).toBe("200");
  expect((await mesh.redirect("a", "apply", "--boot")).stderr).toContain("configuration is lost");
  expect(await byAddress()).toBeUndefined();
  mesh.startAgent("a");
  mesh.startServer();
  await untilServed();
  await eventually("a call by address succeeds", async () => (await byAddress()) === "200");
});

test("a DENY that cannot be stored is reported, enforced, and survives an upgrade without a server", async () => {
  // The server has just restarted, and `apply --wait` does not wait for a disconnected host.
  const isConnected = async () => (await mesh.status("b"))?.server.isConnected;
  await eventually("b reconnects", isConnected, 60_000);
  const free = fill("agent-b");
  await expect(mesh.apply(deny("/secret"))).rejects.toThrow(/not stored.*\n.*b: .*disk is full/);
  expect(await plaintextCode("/secret")).toBe("403");
  await mesh.kill("server");
  const { pid } = await mesh.untilServing("b");
  expect(await mesh.upgrade("b")).toMatchObject({ code: 0 });
  expect((await mesh.untilServing("b")).pid).not.toBe(pid);
  expect(await plaintextCode("/secret")).toBe("403");
  free();
  const sources = `${mesh.stateOf("agent-b")}/snapshot/sources.json`;
  await eventually("the new process stores it", () =>
    readFileSync(sources, "utf8").includes("/secret"),
  );
});
