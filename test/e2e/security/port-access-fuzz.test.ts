// Chaos test of access control on declared ports. For PORT_FUZZ_SECONDS (default 20)
// rules change, agents are killed and restarted, and chains are flushed, while every kind of
// client keeps connecting. Afterwards only allowed clients may have reached the app, and a capture
// between the hosts must contain no marker in plaintext. A failure prints its seed; rerun it with
// SEED.
import { afterAll, beforeAll, describe, expect, setDefaultTimeout, test } from "bun:test";
import {
  CALLER_KINDS,
  type Caller,
  EXTRA,
  PORT_KINDS,
  PortAccessLab,
} from "#test/e2e/support/port-access.ts";
import { WireCapture } from "#test/e2e/support/wire-capture.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";

const SECONDS = Number(process.env["PORT_FUZZ_SECONDS"] ?? 20);
const SEED = Number(process.env["SEED"] ?? Date.now() % 2 ** 31);
setDefaultTimeout((SECONDS + 90) * 1_000);
const can = await canRun("port access under random faults");
let lab: PortAccessLab;

beforeAll(async () => {
  if (can) lab = await PortAccessLab.up(SEED % 2 === 0 ? "nft" : "iptables");
});
afterAll(() => lab?.down());

/** The Mulberry32 random number generator. */
function randomFrom(seed: number): (below: number) => number {
  let state = seed;
  return (below) => {
    state = (state + 0x6d2b79f5) | 0;
    let mixed = Math.imul(state ^ (state >>> 15), 1 | state);
    mixed = (mixed + Math.imul(mixed ^ (mixed >>> 7), 61 | mixed)) ^ mixed;
    return ((mixed ^ (mixed >>> 14)) >>> 0) % below;
  };
}

const untilGuardedBy = (table: string): Promise<boolean> =>
  eventually(table, async () => (await lab.rootOfB(`nft list table ${table}`)).code === 0).catch(
    (error: unknown) => {
      const lines = lab.mesh.log("agent-b").split("\n");
      const own = lines.filter((line) => !/^."start_time"|"message":"refused"/.test(line));
      throw new Error(`${String(error)}; its agent: ${own.slice(-12).join("\n")}`);
    },
  );

/** Realistic faults. All hit the app's host, except the last one, which hits the clients' host. */
const events: Readonly<Record<string, () => Promise<unknown>>> = {
  "a port is declared": () => lab.mesh.apply(EXTRA),
  "a port is withdrawn": () =>
    lab.mesh
      .meshctl("delete", "workload", "extra", "--now", "--yes")
      .catch(() => "it was not there"),
  "the agent is killed": async () => {
    await lab.mesh.kill("b");
    lab.mesh.startAgent("b");
  },
  "the agent is killed and stays down for a while": async () => {
    await lab.mesh.kill("b");
    await new Promise((resolve) => setTimeout(resolve, 1_500));
    lab.mesh.startAgent("b");
  },
  "iptables' nat chains are emptied": () => lab.rootOfB("iptables -t nat -F; ip6tables -t nat -F"),
  "the ruleset is flushed": () => lab.rootOfB("nft flush ruleset"),
  "the redirect is applied again": () => lab.mesh.redirect("b", "apply"),
  // Waits for the guard's copy before the kill, and for a new guard process after it. Removing both
  // as root removes the guard (docs/reference/security-guarantees.md).
  "the guard's holder is killed": async () => {
    await untilGuardedBy("inet ironmesh_guard_copy");
    await lab.rootOfB(
      `for p in $(ip netns pids ${lab.mesh.hosts.namespaceOf("b")}); do readlink /proc/$p/fd/0 | grep -q /guard$ && kill -9 $p; done`,
    );
    await untilGuardedBy("inet ironmesh_guard");
  },
  "the ruleset of the clients' host is flushed": () =>
    lab.mesh.hosts.run("a", ["nft", "flush", "ruleset"], { uid: 0 }),
};

describe.skipIf(!can)("port access under random faults", () => {
  test("only the allowed workload reaches the app, and nothing crosses the wire in plaintext", async () => {
    const random = randomFrom(SEED);
    const wire = await WireCapture.start(lab.mesh.hosts);
    const until = performance.now() + SECONDS * 1_000;
    const happened: string[] = [];
    const served = new Map<Caller, number>();
    const received: string[] = [];

    const dial = async (caller: Caller): Promise<void> => {
      while (performance.now() < until) {
        const port = PORT_KINDS[random(PORT_KINDS.length)] ?? "http";
        const attempts = lab.attemptsOf(caller, port);
        const attempt = attempts[random(attempts.length)];
        if (attempt !== undefined && (await lab.try(attempt)))
          served.set(caller, (served.get(caller) ?? 0) + 1);
      }
    };
    const disturb = async (): Promise<void> => {
      const names = Object.keys(events);
      while (performance.now() < until) {
        const name = names[random(names.length)] ?? "";
        happened.push(name);
        await events[name]?.();
        await new Promise((resolve) => setTimeout(resolve, random(1_000)));
        received.push(...(await lab.takeReceived()));
      }
    };
    await Promise.all([...CALLER_KINDS.map(dial), disturb()]);
    received.push(...(await lab.takeReceived()));
    const packets = await wire.stop();

    const story = `SEED=${SEED}: ${happened.join(", ")}`;
    console.log(`${story}; answered ${JSON.stringify(Object.fromEntries(served))}`);
    const isAllowed = (word: string): boolean =>
      word.includes("-undeclared-") || word.startsWith("word-client-");
    const leaked = received.filter((word) => !isAllowed(word));
    expect([story, leaked.length, leaked.slice(0, 20)]).toEqual([story, 0, []]);
    const declared = PORT_KINDS.filter((kind) => kind !== "undeclared").join("|");
    const readable = packets.match(new RegExp(`word-[a-z]+-(?:${declared})-\\d+`, "g")) ?? [];
    expect([story, readable.length, readable.slice(0, 20)]).toEqual([story, 0, []]);
    // Checks that the test saw traffic: markers to the undeclared port cross in plaintext, and the
    // allowed client was served.
    expect(packets).toMatch(/word-(?:client|guest)-undeclared-/);
    expect(served.get("client")).toBeGreaterThan(10);
  });
});
