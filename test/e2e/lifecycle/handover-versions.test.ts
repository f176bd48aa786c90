// Tests the handover from releases that do not exist yet. The test is the predecessor, and the
// successor is the real executable.
import { afterAll, expect, test } from "bun:test";
import { spawnSync } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { VERSION } from "#agent/base/release.ts";
import { readMemoryFile } from "#agent/os/process/memory-file.ts";
import { FdPassing } from "#agent/os/tcp/fd-passing.ts";
import { isSkipped, NEEDS_EXECUTABLE } from "#test/support/base/skip.ts";

const stateDir = mkdtempSync(`${tmpdir()}/ironmesh-handover-`);
afterAll(() => rmSync(stateDir, { recursive: true }));

/** Returns the successor's log, and the reason that it passed back. */
function handOver(handed: object) {
  const passing = new FdPassing();
  const json = Buffer.from(JSON.stringify(handed));
  const [channel, state] = [passing.openMailbox(), passing.createFile("state", [json])];
  if (channel === undefined || state === undefined) throw new Error("out of descriptors");
  passing.sendDescriptors(channel.writer, [state]);
  const args = ["agent", "--state-dir", stateDir, "--admin-socket", `${stateDir}/admin.sock`];
  const { stderr } = spawnSync("dist/meshctl", [...args, "--redirect", "none"], {
    stdio: ["ignore", "ignore", "pipe", channel.reader],
    env: { IRONMESH_HANDED_OVER: "0", IRONMESH_CALLER_SEED: "1,2" },
  });
  const reason = Buffer.from(readMemoryFile(state).subarray(json.length)).toString();
  for (const fd of [state, channel.reader, channel.writer]) passing.close(fd);
  return { log: stderr.toString(), reason };
}

const executableTest = test.skipIf(isSkipped("handovers of other releases", NEEDS_EXECUTABLE));

executableTest.each([
  { version: "9.0.0", successorVersionMin: "8.0.0" },
  { version: "0.0.1", successorVersionMin: "0.0.1" },
])(
  "a successor refuses release $version, and names both versions to both sides",
  (handed) => {
    const { log, reason } = handOver(handed);
    expect(reason).toStartWith(
      `agent ${VERSION} cannot take over from agent ${handed.version}: stop the agent, then start it`,
    );
    expect(log).toBe(`error: ${reason}\n`);
  },
  60_000,
);

executableTest(
  "a successor reads the handover of a later release that supports it",
  () => {
    const known = { stateDir: "/elsewhere", unstored: [], names: [] };
    const { reason } = handOver({
      version: "9.0.0",
      successorVersionMin: VERSION,
      ...known,
      new: 1,
    });
    expect(reason).toStartWith("restart required: a reload cannot change --state-dir");
  },
  60_000,
);
