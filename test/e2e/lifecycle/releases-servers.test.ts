// Tests config servers of two releases on one Consul under traffic, the end of an upgrade in both
// stores, and an agent that no server can work with.

import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { readFileSync, writeFileSync } from "node:fs";
import type { ServersResponse } from "#agent/api/operator/servers.ts";
import { MixedMesh, VERSION_OF } from "#test/e2e/support/mixed-mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import {
  ON_CONSUL,
  SECOND_PORT,
  startConsul,
  startSecondServer,
} from "#test/e2e/support/two-servers.ts";
import { isSkipped, NEEDS_EXECUTABLE, NEEDS_PRIVILEGES } from "#test/support/base/skip.ts";
import { ADDRESS, eventually } from "#test/support/hosts/hosts.ts";
import { buildExecutable } from "#test/support/releases/git-builds.ts";
import { NEEDS_HISTORY } from "#test/support/releases/previous.ts";
import { lacksConsul } from "#test/support/server/consul.ts";

const cannot = isSkipped(
  "servers of two releases",
  NEEDS_PRIVILEGES ?? NEEDS_EXECUTABLE ?? NEEDS_HISTORY,
);
const { previous, current } = VERSION_OF;
/** It calls itself 0.1.0, but has other frames and fewer fields. */
const EARLY_BUILD = "67d70d4ce718df54f2eab1f19392be8954ff9328";
const SECOND = ["--context", "second"];
let fleet: MixedMesh;

const finalize = () => fleet.mesh.operate("server", "finalize", "--yes");

/** The releases of the servers that have an agent's session. */
async function releasesWithAgents(): Promise<string[]> {
  const listed = await fleet.mesh.operate("server", "list", "-o", "json");
  const { servers }: ServersResponse = JSON.parse(listed.stdout);
  return servers.flatMap(({ status }) => (status?.connectedHosts ? status.serverVersion : []));
}

/** The previous release refuses the store, which this release then opens unchanged. */
async function expectFinalized(refusal: RegExp): Promise<void> {
  expect(await fleet.mesh.meshctl("status")).toContain(
    `cannot be rolled back to ${previous}: admin finalized the upgrade to ${current}`,
  );
  const resources = await fleet.mesh.meshctl("get", "all", "-o", "yaml");
  expect(await fleet.startPreviousServer()).toEqual({
    code: 1,
    output: expect.stringMatching(refusal),
  });
  await fleet.switchServer("current");
  expect(await fleet.mesh.meshctl("get", "all", "-o", "yaml")).toBe(resources);
  expect((await finalize()).stdout).toStartWith("nothing to finalize");
}

describe.skipIf(cannot || lacksConsul())("two servers on Consul", () => {
  let second: Awaited<ReturnType<typeof startSecondServer>>;
  const stopSecond = async () => {
    second.kill("SIGTERM");
    await eventually("the second server stops", () => second.exitCode !== null);
  };

  beforeAll(async () => {
    fleet = await MixedMesh.up(ON_CONSUL, startConsul);
    const { mesh } = fleet;
    second = await startSecondServer(mesh);
    const state = mesh.stateOf("server");
    const hash = readFileSync(`${state}/ca-sha256`, "utf8").trim();
    const known = ["--ca-sha256", hash, "--token-file", `${state}/operator-token`];
    await mesh.meshctl("auth", "login", `https://${ADDRESS.c}:${SECOND_PORT}`, ...known, ...SECOND);
    await fleet.startTraffic();
    await fleet.expectTraffic();
  });
  afterAll(() => fleet?.mesh.down());

  test("a new server stages a change with the agents of an old one", async () => {
    await fleet.switchServer("current");
    fleet.useCli("current");
    await fleet.switchAgent("a", "current");
    expect(await releasesWithAgents()).toContain(previous);
    await fleet.expectStagedChange();
    await fleet.expectCommands();
    await fleet.expectProbes();
    await fleet.expectTraffic();
  });

  test("an old server stages a change with the agents of a new one, through the old CLI", async () => {
    await stopSecond();
    await fleet.untilConnected();
    fleet.useCli("previous");
    second = await startSecondServer(fleet.mesh);
    expect(await releasesWithAgents()).toEqual([current]);
    await fleet.expectStagedChange(...SECOND);
    await fleet.expectCommands(...SECOND);
    await fleet.expectProbes();
    await fleet.expectTraffic();
  });

  test("the upgrade is not finalized beside an old server, and can still be rolled back", async () => {
    fleet.useCli("current");
    await fleet.switchAgent("b", "current");
    const { code, stderr } = await finalize();
    expect([code, stderr]).toEqual([
      1,
      expect.stringContaining(`:${SECOND_PORT} runs ${previous}`),
    ]);
    await fleet.switchServer("previous");
    await fleet.expectStagedChange();
    await fleet.expectTraffic();
  });

  test("after the finalization, the previous release refuses Consul's data, and no call has failed", async () => {
    await stopSecond();
    await fleet.switchServer("current");
    const finalized = await finalize();
    expect(finalized.code, finalized.stderr).toBe(0);
    await expectFinalized(/a newer meshctl wrote it/);
    await fleet.expectTraffic();
    await fleet.endTraffic();
  });
});

describe.skipIf(cannot)("one server on SQLite", () => {
  beforeAll(async () => {
    fleet = await MixedMesh.up();
    await fleet.switchServer("current");
    fleet.useCli("current");
  });
  afterAll(() => fleet?.mesh.down());

  test("an early build's agent is refused by name, and gets no Workload that it could leave open", async () => {
    const { mesh } = fleet;
    await mesh.kill("b", "SIGTERM");
    mesh.hosts.publicDir.link(buildExecutable(EARLY_BUILD), "meshctl-b");
    mesh.startAgent("b");
    const reason = `an unreleased build of agent 0.1.0 cannot work with server ${current}`;
    const problem = await eventually(
      "the status names the host",
      async () => (await fleet.status()).problems.find(({ code }) => code === "host_refused"),
      30_000,
    );
    expect(problem).toMatchObject({
      severity: "error",
      place: "host b",
      message: expect.stringContaining(reason),
      hint: expect.stringContaining("stop the agent"),
    });
    // The server records the refusal before the agent has read it.
    const lastError = async () => (await mesh.status("b"))?.server.lastError;
    expect(await eventually("the agent reports an error", lastError, 30_000)).toContain(reason);
    const file = `${mesh.hosts.directory}/dynamic.json`;
    const spec = {
      hosts: ["b"],
      serviceAccount: "backend",
      process: { uid: UID.chat },
      dynamicPorts: "ALL",
    };
    const type = { apiVersion: "ironmesh.dev/v1", kind: "Workload" };
    writeFileSync(file, JSON.stringify({ ...type, metadata: { name: "dynamic" }, spec }));
    const { code, stderr } = await mesh.operate("apply", "-f", file, "--force", "--yes", "--now");
    expect([code, stderr]).toEqual([
      1,
      expect.stringContaining("could leave its ports unprotected"),
    ]);

    await mesh.kill("b", "SIGTERM");
    mesh.hosts.publicDir.link("dist/meshctl", "meshctl-b");
    mesh.startAgent("b");
    await mesh.untilServing("b");
    await fleet.untilConnected();
    await mesh.meshctl("apply", "-f", file, "--yes", "--now", "--wait");
  });

  test("the finalization needs a confirmation, and the previous release then refuses the store", async () => {
    await fleet.switchAgent("a", "current");
    const unconfirmed = await fleet.mesh.operate("server", "finalize");
    expect([unconfirmed.code, unconfirmed.stderr]).toEqual([
      1,
      expect.stringContaining("add --yes"),
    ]);
    expect((await finalize()).stdout).toBe(`the upgrade to ${current} is finalized\n`);
    await expectFinalized(/run the meshctl that wrote it/);
  });
});
