// Tests the agent's control side with a real config server and a disk that fails.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import type { MeshStatus } from "#agent/api/operator/operator-api.ts";
import { hostIdentity } from "#agent/api/schema/spiffe.ts";
import { SeededRandom } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { SharedSlots } from "#agent/base/slots.ts";
import { startControl } from "#agent/control/control.ts";
import { joinHost } from "#agent/control/identity/join.ts";
import type { StateFiles } from "#agent/io/state-files.ts";
import { systemClock, systemTimers } from "#agent/os/sys/clock.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { processTerminal } from "#cli/base/terminal.ts";
import { waitForAgents } from "#cli/client/wait-for-agents.ts";
import { blockDirectory, stateFilesIn } from "#test/support/base/state-files.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import { ReportingMesh, TRUST_DOMAIN } from "#test/support/server/reporting-mesh.ts";

const REVIEWS = `spiffe://${TRUST_DOMAIN}/ns/default/sa/reviews`;
let mesh: ReportingMesh;
beforeAll(async () => {
  mesh = await ReportingMesh.start();
});
afterAll(() => mesh.close());

/** The control side as agent.ts starts it, without data threads. */
async function startAgent(files: StateFiles) {
  const held: { identities: string[]; snapshot?: Snapshot } = { identities: [] };
  const control = await startControl(
    { agentVersion: "1", slotFirst: 64, slotCapacity: 4_096 },
    {
      clock: systemClock(),
      timers: systemTimers(),
      files,
      random: new SeededRandom(1),
      log: SILENT_LOG,
      hostAddresses: () => ["10.0.0.7"],
      portConflicts: () => [],
      clearSlots() {},
      slots: new SharedSlots(new ArrayBuffer(64)),
      series: () => [],
      onKeys: ({ identities }) => {
        held.identities = identities.map(({ identity }) => identity);
      },
      onSnapshot: (snapshot) => {
        held.snapshot = snapshot;
      },
    },
  );
  return { control, held };
}

const status = async () => (await mesh.request<MeshStatus>("GET", "/v1/status")).body;
const wait = async () =>
  waitForAgents({ status }, (await status()).version, 60_000, processTerminal());

test("an agent that cannot write uses new versions and certificates, and passes them to its successor", async () => {
  const stateDir = join(mesh.stateDir, "../vm");
  const grant = { host: "vm", serviceAccounts: ["default/reviews"], address: "10.0.0.7" };
  const made = await mesh.request<{ token: string }>("POST", "/v1/tokens", {
    ...grant,
    ttlSeconds: 600,
  });
  await joinHost(made.body.token, stateDir, { wallMs: Date.now, log: SILENT_LOG });
  const files = stateFilesIn(stateDir);
  const { control, held } = await startAgent(files);
  await eventually("the agent has a version", async () => held.snapshot !== undefined);
  await wait();
  const unblock = ["snapshot", "identities"].map((name) => blockDirectory(join(stateDir, name)));
  await mesh.declare("vm", "reviews");
  await eventually("the agent has the certificate", async () => held.identities.includes(REVIEWS));
  await expect(wait()).rejects.toThrow(/is enforced, but not stored.*\n {2}vm: cannot store/);
  expect(held.snapshot?.workloads).toHaveLength(1);
  expect(held.identities).toEqual([hostIdentity(TRUST_DOMAIN, "vm"), REVIEWS]);
  await control.stop();
  await files.pause();
  for (const undo of unblock) undo();

  const inherited = stateFilesIn(stateDir, undefined, files.unstored);
  const successor = await startAgent(inherited);
  expect(successor.held).toEqual(held);
  expect(successor.control.applier.unstoredFrom).toBe(0);
  await inherited.flush();
  // Its first report may date from before the flush.
  await eventually("the successor reports that it has stored everything", async () =>
    (await status()).hosts.some((one) => one.isConnected && one.storageProblem === undefined),
  );
  await wait();
  await successor.control.stop();

  const restarted = await startAgent(stateFilesIn(stateDir));
  expect(restarted.held).toEqual(held);
  await restarted.control.stop();
});
