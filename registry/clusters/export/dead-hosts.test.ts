// Tests which hosts count as dead, in a mesh of four.
import { expect, test } from "bun:test";
import { findDeadHosts } from "./dead-hosts.ts";

test.each([
  ["is dead while half of the mesh responds", "dead", 0, "bc", ["a"]],
  ["is not dead at the start of a partition", "dead", 0, "b", []],
  ["is not dead during its agent's restart", "left", 20_000, "bcd", []],
  ["is dead long after its agent stopped", "left", 60_000, "bcd", ["a"]],
])("a host that is down %s", async (_, status, nowMs, responding, dead) => {
  const hosts = [..."abcd"].map((name) => ({ name }));
  const found = await findDeadHosts(["a"], hosts, {
    clock: { wallMs: () => nowMs },
    members: () => [{ name: "a", status, isDown: true, sinceMs: 0 }],
    meshSessions: {
      liveHere: async (host) => (host === "b" ? {} : undefined),
      liveElsewhere: async (host) => ({ sessions: responding.includes(host) ? [{}] : [] }),
    },
  });
  expect(found).toEqual(dead);
});
