// Tests that a reload applies each changed option or refuses it, also from and to the previous
// release. One gRPC stream and one TCP connection stay open through all tests, which build on each other.
import { afterAll, beforeAll, describe, expect, setDefaultTimeout, test } from "bun:test";
import { renameSync, writeFileSync } from "node:fs";
import { VERSION } from "#agent/base/release.ts";
import { isRunning } from "#agent/io/host-files.ts";
import { CAPABILITIES, Mesh } from "#test/e2e/support/mesh.ts";
import { peerWorkload } from "#test/e2e/support/peer-servers.ts";
import { PEERS, UID } from "#test/e2e/support/ports.ts";
import { HELD_STREAMS, StreamHolder } from "#test/e2e/support/stream-holder.ts";
import { isSkipped } from "#test/support/base/skip.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";
import { buildExecutable } from "#test/support/releases/git-builds.ts";
import { NEEDS_HISTORY, PREVIOUS } from "#test/support/releases/previous.ts";

setDefaultTimeout(240_000);
const can = (await canRun("reloads")) && !isSkipped("reloads", NEEDS_HISTORY);
const EARLY_BUILD = "67d70d4ce718df54f2eab1f19392be8954ff9328";
const CURRENT = "dist/meshctl";
const AS_AGENT = { uid: UID.agent, capabilities: CAPABILITIES };

let mesh: Mesh;
let holder: StreamHolder;
/** Successors are not children of this process. */
const pids = new Set<number>();
const at = (name: string): string => `${mesh.hosts.directory}/${name}`;
const adminSocket = (): string => `${mesh.stateOf("agent-a")}/admin.sock`;

/** Replaces the executable of the agent on a. */
function install(executable: string): void {
  renameSync(mesh.hosts.publicDir.copy(executable, "next"), at("agent"));
}

/** `lines` begin at line 4, and override the first three. */
function configure(...lines: readonly string[]): void {
  const fixed = [`state-dir ${mesh.stateOf("agent-a")}`, `admin-socket ${adminSocket()}`];
  writeFileSync(at("agent.conf"), [...fixed, "workers 2", ...lines].join("\n"));
}

function startAgent() {
  const command = [at("agent"), "agent", "--config", at("agent.conf")];
  return mesh.hosts.spawn("a", command, { ...AS_AGENT, log: "agent-a" });
}

async function reload(...lines: readonly string[]) {
  configure(...lines);
  const { code, stderr } = await mesh.upgrade("a");
  expect(`${code} ${stderr}`).toBe("0 ");
  const status = await mesh.untilServing("a");
  pids.add(status.pid);
  await expectTraffic();
  return status;
}

/** Returns the exit code and the message of `meshctl upgrade`. */
async function refused(...lines: readonly string[]): Promise<string> {
  const { pid } = await mesh.untilServing("a");
  configure(...lines);
  const { code, stderr } = await mesh.upgrade("a");
  expect((await mesh.untilServing("a")).pid).toBe(pid);
  await expectTraffic();
  return `${code} ${stderr}`;
}

async function expectTraffic(): Promise<void> {
  await holder.expectAlive();
  expect((await mesh.curl("http://web/")).code).toBe("200");
}

/** The addresses on which host a listens, among the ports that the tests use for metrics. */
async function metricsListeners(): Promise<string> {
  const script = "ss -Hltn '( sport = :15020 or sport = :15021 )' | awk '{ print $4 }'";
  return (await mesh.hosts.run("a", ["sh", "-c", script], { uid: 0 })).stdout.trim();
}

async function expectMetricsAt(listener: string, reachedAt = listener): Promise<void> {
  await eventually(`only ${listener} listens`, async () => (await metricsListeners()) === listener);
  expect((await mesh.curl(`http://${reachedAt}/metrics`)).body).toContain("ironmesh_");
}

beforeAll(async () => {
  if (!can) return;
  buildExecutable(PREVIOUS.commit);
  buildExecutable(EARLY_BUILD);
  mesh = await Mesh.up({ agentArgs: ["--workers", "1"] });
  const peer = new URL("../programs/grpc-peer.ts", import.meta.url).pathname;
  const serve = ["node", await mesh.hosts.nodeProgram(peer), "serve", `${PEERS.grpc}`];
  mesh.hosts.spawn("b", serve, { uid: UID.grpc, log: "grpc" });
  await mesh.apply(peerWorkload("calls", UID.grpc, 80, PEERS.grpc, "GRPC"));
  await eventually("the gRPC server starts", () => mesh.log("grpc").includes("serving"), 30_000);
  await mesh.kill("a");
  install(CURRENT);
  configure();
  startAgent();
  await mesh.untilServing("a");
  const streams = [
    { name: "grpc", kind: "grpc", host: "calls", port: 80 },
    { name: "tcp", kind: "tcp", host: "raw", port: 9000 },
  ] as const;
  await eventually(
    "a request succeeds",
    async () => (await mesh.curl("http://web/")).code === "200",
  );
  holder = new StreamHolder(streams, at("holder.stop"), () => mesh.log("holder"));
  const hold = ["node", await mesh.hosts.nodeProgram(HELD_STREAMS), holder.job];
  mesh.hosts.spawn("a", hold, { uid: UID.client, log: "holder" });
  await holder.expectAlive();
}, 900_000);
afterAll(async () => {
  for (const pid of pids) if (isRunning(pid)) process.kill(pid, "SIGKILL");
  await mesh?.down();
});

describe.skipIf(!can)("a reload", () => {
  test("applies the options of the production guide", async () => {
    await reload(`metrics ${ADDRESS.a}:15020`, "access-log on");
    await expectMetricsAt(`${ADDRESS.a}:15020`);
    await mesh.curl("http://web/logged");
    expect((await mesh.accessOf("a", "/logged")).response_code).toBe(200);
  });

  test("moves the metrics to a wildcard address on the same port, and changes threads and I/O", async () => {
    const status = await reload("metrics 0.0.0.0:15020", "workers 1", "io epoll");
    await expectMetricsAt("0.0.0.0:15020", `${ADDRESS.a}:15020`);
    expect([status.workers, status.io]).toEqual([1, "epoll"]);
    const second = [...mesh.command, "agent", "--config", at("agent.conf")];
    expect((await mesh.hosts.run("a", second, AS_AGENT)).stderr).toContain("15020: EADDRINUSE");
  });

  test("changes the redirect's back end and mode, and back", async () => {
    const { redirect } = await mesh.untilServing("a");
    const other = redirect.backend === "nft" ? "iptables" : "nft";
    const status = await reload(`redirect ${other}`, "mode all");
    expect(status.redirect).toMatchObject({ backend: other, mode: "all" });
    expect((await mesh.redirect("a", "status", "--redirect", other, "--mode", "all")).code).toBe(0);
    expect((await reload(`redirect ${redirect.backend}`)).redirect).toMatchObject({
      backend: redirect.backend,
      mode: "declared",
    });
    await expectMetricsAt("127.0.0.1:15020");
  });

  test.each([
    ["no-dns", "--no-dns"],
    ["redirect none", "--redirect to none"],
    ["admin-socket /tmp/other.sock", "--admin-socket"],
    ["state-dir /tmp/other", "--state-dir"],
  ])("refuses `%s`, and asks for a restart", async (line, named) => {
    expect(await refused(line)).toStartWith(
      `6 error: restart required: a reload cannot change ${named}; run \`systemctl restart`,
    );
  });

  test("names the invalid line", async () => {
    expect(await refused("# a comment", "workers many")).toStartWith(
      `1 error: the new process exited with 2: ${at("agent.conf")}:5: --workers must be`,
    );
  });

  test("refuses a metrics address that the host lacks", async () => {
    expect(await refused("metrics 192.0.2.1:15020")).toStartWith(
      "1 error: --metrics: cannot listen on 192.0.2.1:15020: EADDRNOTAVAIL",
    );
    await expectMetricsAt("127.0.0.1:15020");
  });
});

describe.skipIf(!can)(`a rollback to ${PREVIOUS.version}`, () => {
  test("names the invalid line, and the option that needs a restart", async () => {
    install(buildExecutable(PREVIOUS.commit));
    expect(await refused("metrics 127.0.0.1:15021", "mode some")).toContain("agent.conf:5: --mode");
    expect(await refused("no-dns")).toStartWith("6 error: restart required");
  });

  test("applies the options", async () => {
    const status = await reload("metrics 127.0.0.1:15021", "workers 1");
    expect([status.agentVersion, status.workers]).toEqual([PREVIOUS.version, 1]);
    await expectMetricsAt("127.0.0.1:15021");
  });
});

describe.skipIf(!can)(`an upgrade from ${PREVIOUS.version}`, () => {
  test("cannot keep the build, and asks for a restart", async () => {
    const command = [...mesh.command, "upgrade", "--keep-build", "--admin", adminSocket()];
    const { code, stderr } = await mesh.hosts.run("a", command, AS_AGENT);
    expect(`${code} ${stderr}`).toStartWith(`6 error: restart required: agent ${PREVIOUS.version}`);
  });

  test.each([
    ["no-dns", "--no-dns"],
    ["admin-socket /tmp/other.sock", "--admin-socket"],
  ])("refuses `%s`, and names it in the log", async (line, named) => {
    install(CURRENT);
    expect(await refused(line)).toStartWith("6 error: the new process exited with 6");
    expect(mesh.log("agent-a")).toContain(
      `error: restart required: a reload cannot change ${named}`,
    );
  });

  test("applies the options", async () => {
    const status = await reload("metrics 0.0.0.0:15021", "workers 3");
    expect([status.agentVersion, status.workers]).toEqual([VERSION, 3]);
    await expectMetricsAt("0.0.0.0:15021", "127.0.0.1:15021");
    await holder.end();
  });
});

test.skipIf(!can)(
  "the successor of an early build names the step, and that build keeps serving",
  async () => {
    const { pid } = await mesh.untilServing("a");
    process.kill(pid, "SIGTERM");
    await eventually("the agents exit", () => ![...pids].some(isRunning), 60_000);
    install(buildExecutable(EARLY_BUILD));
    configure("redirect none");
    const early = startAgent();
    await eventually(
      "the early build starts",
      async () => (await mesh.status("a"))?.pid === early.pid,
    );
    install(CURRENT);
    expect((await mesh.upgrade("a")).code).toBe(1);
    expect(mesh.log("agent-a")).toContain(
      `error: agent ${VERSION} cannot take over from an agent of an unknown build before 0.1.0: stop the agent, then start it`,
    );
    expect((await mesh.status("a"))?.pid).toBe(early.pid);
  },
);
