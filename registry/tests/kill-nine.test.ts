// Tests that acknowledged changes survive kill -9. A real config server runs in its own process,
// over real sockets.
import { afterAll, expect, test } from "bun:test";
import type { ChildProcess } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { Agent } from "node:https";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { ApplyResponse, ListResponse } from "#agent/api/operator/operator-api.ts";
import { fullTierTest, isFullTier } from "#test/support/base/full-tier.ts";
import { spawnServer } from "#test/support/server/config-server-child.ts";
import { apiRequest, type ServerAddress } from "#test/support/server/config-server-client.ts";
import { TestConsul } from "#test/support/server/consul.ts";

/** Each apply crosses real sockets and is synced to disk. Applies on Consul take longer. */
const APPLIES = { embedded: isFullTier ? 1_000 : 60, consul: 300 };
const KILLS = isFullTier ? 4 : 2;
const RESOURCES = 40;
const AT_ONCE = 4;

const root = mkdtempSync(join(tmpdir(), "ironmesh-kill-"));
let child: ChildProcess | undefined;
let consul: TestConsul | undefined;
afterAll(async () => {
  child?.kill("SIGKILL");
  await consul?.stop();
  rmSync(root, { recursive: true });
});

function start(stateDir: string): Promise<ServerAddress> {
  const started = spawnServer(stateDir, consul?.url);
  child = started.child;
  return started.ready;
}

function killed(): Promise<void> {
  const dying = child;
  if (dying === undefined || dying.signalCode !== null || dying.exitCode !== null)
    return Promise.resolve();
  return new Promise((resolve) => {
    dying.on("exit", () => resolve());
    dying.kill("SIGKILL");
  });
}

const workload = (slot: number, sequence: number) => ({
  apiVersion: "ironmesh.dev/v1",
  kind: "Workload",
  metadata: { name: `w${slot}`, namespace: "default", labels: { turn: String(sequence) } },
  spec: { hosts: ["vm-1"], serviceAccount: "a", process: { uid: 1000 + slot } },
});

test("kill -9 amid applies loses nothing that was acknowledged", async () => {
  await killAmidApplies("embedded");
});

fullTierTest()(
  "kill -9 of the server and of Consul amid applies loses nothing that was acknowledged",
  async () => {
    consul = await TestConsul.start();
    await killAmidApplies("consul");
  },
);

type As = { readonly operator: string; readonly agent: Agent };

/** Returns the new version. `killed`: the apply got no response. `refused`: Consul died first. */
async function applied(
  server: ServerAddress,
  as: As,
  document: object,
): Promise<number | "killed" | "refused"> {
  const body = { documents: [document] };
  const result = await apiRequest<ApplyResponse>(server, "POST", "/v1/apply?now=1", body, as).catch(
    () => undefined,
  );
  if (result === undefined) return "killed";
  if (consul !== undefined && result.status === 503) return "refused";
  expect(result.status).toBe(200);
  return result.body.version;
}

/** Asserts that every acknowledged apply is stored. Resolves to the current version. */
async function holdsAll(
  server: ServerAddress,
  as: As,
  acknowledged: ReadonlyMap<number, number>,
): Promise<number> {
  const { body } = await apiRequest<ListResponse>(server, "GET", "/v1/resources", undefined, as);
  const stored = new Map(
    body.resources.map(({ metadata }) => [metadata.name, Number(metadata.labels?.["turn"])]),
  );
  for (const [slot, last] of acknowledged) {
    expect(stored.get(`w${slot}`)).toBeGreaterThanOrEqual(last);
  }
  return body.version;
}

/** Kills the server, and every second time Consul too. */
function killNow(life: number): void {
  if (life % 2 === 1) void consul?.kill();
  child?.kill("SIGKILL");
}

async function reviveConsul(): Promise<void> {
  await consul?.kill();
  await consul?.resume();
}

async function killAmidApplies(registry: "embedded" | "consul"): Promise<void> {
  const stateDir = join(root, registry);
  const applies = APPLIES[registry];
  /** For each slot, the sequence number of the last acknowledged apply. */
  const acknowledged = new Map<number, number>();
  let highestVersion = 0;
  let sequence = 0;
  for (let life = 0; life <= KILLS; life++) {
    const server = await start(stateDir);
    const operator = readFileSync(join(stateDir, "operator-token"), "utf8").trim();
    const as = { operator, agent: new Agent({ keepAlive: true, maxSockets: AT_ONCE }) };
    const version = await holdsAll(server, as, acknowledged);
    expect(version).toBeGreaterThanOrEqual(highestVersion);
    const until = Math.floor((applies * (life + 1)) / (KILLS + 1));
    const killAt = life === KILLS ? undefined : until - Math.ceil(applies / 100) * (life + 1);
    const write = async (writer: number): Promise<void> => {
      while (sequence < until) {
        const mine = sequence++;
        // Each writer uses its own slots, so that the applies to one slot are in order.
        const slot = writer + AT_ONCE * (mine % (RESOURCES / AT_ONCE));
        const result = await applied(server, as, workload(slot, mine));
        if (result === "killed") return;
        if (result === "refused") continue;
        acknowledged.set(slot, mine);
        highestVersion = Math.max(highestVersion, result);
        // Kills during the other writers' applies, at a different point of the transaction each
        // time.
        if (mine === killAt) killNow(life);
      }
    };
    await Promise.all(Array.from({ length: AT_ONCE }, (_, writer) => write(writer)));
    await killed();
    as.agent.destroy();
    if (life % 2 === 1) await reviveConsul();
  }
  expect(sequence).toBeGreaterThanOrEqual(applies);
  expect(highestVersion).toBeGreaterThan(applies * 0.85);
}
