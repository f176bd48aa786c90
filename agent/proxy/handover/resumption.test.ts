// Seeded simulation of stream resumption. Both agents are upgraded, restarted and killed at random
// moments, while programs send, stall and close at random. The network splits writes and reads at
// random offsets. `IRONMESH_SEEDS=5000` runs more seeds, starting at `IRONMESH_FIRST_SEED`.
import { expect, test } from "bun:test";
import type { Random } from "#agent/base/clock.ts";
import { sampleSize } from "#test/support/base/full-tier.ts";
import type { TextEnd } from "#test/support/base/text-stream.ts";
import type { MovingHost } from "#test/support/mesh/moving-host.ts";
import { type Kind, MovingMesh } from "#test/support/mesh/moving-mesh.ts";

const SEEDS = Number(process.env["IRONMESH_SEEDS"] ?? sampleSize(20));
const FIRST = Number(process.env["IRONMESH_FIRST_SEED"] ?? 1);
const STEPS = 60;
/** Without a kill, each direction ends within this time. */
const END_MS = 60_000;
/** A peer that agreed to resume gets two minutes, and an idle session keeps a buffer for one. */
const SETTLE_MS = 130_000;

const below = (random: Random, limit: number): number => Math.floor(random.unit() * limit);

/** The content repeats after this many bytes, which is a prime and exceeds each write. */
const PERIOD = 1_500_007;
const CONTENT = new Uint8Array(2 * PERIOD);
for (let at = 0; at < PERIOD; at++) CONTENT[at] = Math.imul(at, 0x9e37_79b1) >>> 24;
CONTENT.copyWithin(PERIOD, 0);
const bytesAt = (offset: number, length: number): Uint8Array =>
  CONTENT.subarray(offset % PERIOD, (offset % PERIOD) + length);

/**
 * One direction of a connection. Each byte depends on its offset, so a lost, duplicated or
 * reordered byte is detected at once.
 */
class Direction {
  readonly from: TextEnd;
  readonly to: TextEnd;
  readonly #salt: number;
  sent = 0;
  received = 0;
  isEnded = false;
  isCorrupt = false;

  constructor(from: TextEnd, to: TextEnd, salt: number) {
    this.from = from;
    this.to = to;
    this.#salt = salt;
    to.onData = (_, bytes, start, end) => {
      const expected = bytesAt(salt + this.received, end - start);
      this.isCorrupt ||= Buffer.compare(bytes.subarray(start, end), expected) !== 0;
      this.received += end - start;
    };
  }

  act(random: Random, bytesMax: number): void {
    const choice = random.unit();
    if (choice < 0.1) this.to.stream?.pause();
    else if (choice < 0.3) this.to.stream?.resume();
    else if (choice < 0.32) this.end();
    else if (!this.isEnded) {
      const length = 1 + below(random, choice < 0.8 ? 40 : bytesMax);
      this.from.send(bytesAt(this.#salt + this.sent, length));
      this.sent += length;
    }
  }

  end(): void {
    this.isEnded = true;
    this.from.end();
  }

  get outcome(): "whole" | "reset" | "corrupt" | "cut short silently" | "hangs" {
    const { hasEnded, closed } = this.to;
    if (this.isCorrupt) return "corrupt";
    if (hasEnded || closed?.is === "ended")
      return this.received === this.sent ? "whole" : "cut short silently";
    return closed === undefined ? "hangs" : "reset";
  }
}

function replace(host: MovingHost, random: Random, kills: boolean): void {
  const choice = random.unit();
  if (!host.isServing) return;
  if (kills && choice < 0.5) host.kill(below(random, 500));
  else if (choice < 0.75) host.upgrade();
  else if (host.isSettled) host.restart(below(random, 500));
}

/** Returns the outcomes after `limitMs`, and then lets the agents free their buffers. */
function settle(mesh: MovingMesh, directions: readonly Direction[], limitMs: number): string[] {
  mesh.pass(limitMs);
  const outcomes = directions.map(({ outcome }) => outcome);
  mesh.pass(SETTLE_MS - limitMs);
  return outcomes;
}

function setUp(
  seed: number,
  isBulk: boolean,
): { mesh: MovingMesh; directions: readonly Direction[] } {
  const isHttp = seed % 3 === 0;
  const windowBytes = (seed % 2 ? 700 : 8_192) * (isBulk ? 100 : 1);
  const network = { splits: true, windowBytes, latencyMs: 1 + (seed % 5) };
  const mesh = new MovingMesh({
    seed,
    network,
    threads: isBulk ? 1 : 2,
    protocol: isHttp ? "http" : "tcp",
  });
  const between = isHttp ? "websocket" : "mesh";
  const kinds: readonly Kind[] = [between, between, between, "outsider", "stranger"];
  const directions = kinds.slice(0, isBulk ? 3 : undefined).flatMap((kind, at) => {
    const { client, app } = mesh.connect(kind);
    return [new Direction(client, app, 1_000 * at), new Direction(app, client, 777 + at)];
  });
  return { mesh, directions };
}

/** `isBulk`: the streams share a session, and send enough to fill their windows and be isolated. */
function run(
  seed: number,
  kills: boolean,
  isBulk = false,
): { outcomes: string[]; mesh: MovingMesh } {
  const { mesh, directions } = setUp(seed, isBulk);
  const { random } = mesh.fabric;
  const replaceSome = (chance: number): void => {
    for (const host of mesh.hosts) if (random.unit() < chance) replace(host, random, kills);
  };
  const bytesMax = isBulk ? 1_500_000 : 6_000;
  const chance = kills || isBulk ? 0.03 : 0.2;
  if (kills) mesh.pass(3_500);
  for (let step = 0; step < STEPS; step++) {
    for (const direction of directions) if (random.unit() < 0.3) direction.act(random, bytesMax);
    mesh.pass(random.unit() * 8);
    replaceSome(chance);
    mesh.pass(random.unit() < 0.15 ? below(random, 2_500) : random.unit() * 10);
  }
  for (const direction of directions) {
    direction.to.stream?.resume();
    direction.end();
    mesh.pass(random.unit() * 4);
    replaceSome(0.1);
  }
  return { outcomes: settle(mesh, directions, kills ? SETTLE_MS : END_MS), mesh };
}

test("upgrades and restarts of either or both agents lose no byte and no connection", () => {
  let resumed = 0;
  for (let seed = FIRST; seed < FIRST + SEEDS; seed++) {
    const { outcomes, mesh } = run(seed, false);
    const { leftovers, hosts } = mesh;
    expect({ seed, outcomes, leftovers, lost: hosts.flatMap(({ lost }) => lost) }).toEqual({
      seed,
      leftovers: 0,
      lost: [],
      outcomes: outcomes.map(() => "whole"),
    });
    resumed += mesh.caller.resumed;
  }
  expect(resumed).toBeGreaterThan(10 * SEEDS);
});

test("after kills each direction is complete or reset, never corrupt and never left hanging", () => {
  const seen = new Set<string>();
  for (let seed = FIRST; seed < FIRST + 2 * SEEDS; seed++) {
    const { outcomes, mesh } = run(seed, true);
    const bad = outcomes.filter((outcome) => outcome !== "whole" && outcome !== "reset");
    expect({ seed, bad, leftovers: mesh.leftovers }).toEqual({ seed, bad: [], leftovers: 0 });
    for (const outcome of outcomes) seen.add(outcome);
  }
  expect([...seen].sort()).toEqual(["reset", "whole"]);
});

test.each([
  ["upgrades and restarts", false, ["whole"]],
  ["kills", true, ["whole", "reset"]],
])("bulk transfers that are isolated during %s stay intact", (_, kills, allowed) => {
  let isolated = 0;
  // About a third of the seeds isolate no stream.
  for (let seed = FIRST; seed < FIRST + (isolated > 0 ? SEEDS / 3 : 20); seed++) {
    const { outcomes, mesh } = run(seed, kills, true);
    const bad = outcomes.filter((outcome) => !allowed.some((one) => one === outcome));
    expect({ seed, bad, leftovers: mesh.leftovers }).toEqual({ seed, bad: [], leftovers: 0 });
    isolated += mesh.caller.dedicatedDials;
  }
  expect(isolated).toBeGreaterThan(0);
});

test("a stalled tunnel whose mux session was killed neither spins its thread nor hangs", () => {
  for (const seed of [87, 93]) expect(run(seed, true).outcomes).not.toContain("hangs");
});

/** Breaks one established session. Both ends, or only one, may notice. */
function breakSession({ caller, fabric, clock }: MovingMesh): void {
  const open = caller.sessions.filter(({ isOpen, mesh }) => isOpen && mesh !== undefined);
  const session = open[below(fabric.random, open.length)];
  const choice = fabric.random.unit();
  if (session === undefined) return;
  if (choice < 0.4) session.inject({ is: "peer_resets" });
  else session.blackHole();
  if (choice < 0.8) session.die({ is: "failed", code: "ECONNRESET" });
  else clock.after(2_000, () => session.isOpen && session.handler.onSilence?.(session));
}

function runWithLosses(seed: number): ReturnType<typeof setUp> {
  const isBulk = seed % 4 === 0;
  const { mesh, directions } = setUp(seed, isBulk);
  const bytesMax = isBulk ? 600_000 : 6_000;
  const { random } = mesh.fabric;
  for (let step = 0; step < STEPS; step++) {
    for (const direction of directions) if (random.unit() < 0.3) direction.act(random, bytesMax);
    mesh.pass(random.unit() * 8);
    if (random.unit() < 0.2) breakSession(mesh);
    mesh.pass(random.unit() < 0.3 ? below(random, 2_500) : random.unit() * 10);
  }
  for (const direction of directions) {
    direction.to.stream?.resume();
    direction.end();
    mesh.pass(random.unit() * 8);
    if (random.unit() < 0.3) breakSession(mesh);
  }
  return { mesh, directions };
}

test("sessions that are reset or fall silent lose no byte and no connection", () => {
  let resumed = 0;
  for (let seed = FIRST; seed < FIRST + 3 * SEEDS; seed++) {
    const { mesh, directions } = runWithLosses(seed);
    const bad = settle(mesh, directions, END_MS).filter((outcome) => outcome !== "whole");
    expect({ seed, bad, leftovers: mesh.leftovers }).toEqual({ seed, bad: [], leftovers: 0 });
    resumed += mesh.caller.resumed;
  }
  expect(resumed).toBeGreaterThan(9 * SEEDS);
});
