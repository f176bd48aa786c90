// Tests resolving user names to uids, with caching.
import { expect, test } from "bun:test";
import { mkdtempSync, rmSync, symlinkSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { HostUsers, knownUidOf } from "./host-users.ts";

/** Creates a clock and a directory server that has the user `alice`. */
function world() {
  const directory = new Map([["alice", 70_001]]);
  const lookups: string[] = [];
  const host = { nowMs: 0, directory, lookups };
  const users = new HostUsers({
    nowMs: () => host.nowMs,
    uidOf: (user) => (user === "postgres" ? 105 : undefined),
    runner: {
      run: async (argv) => {
        const name = argv.at(-1) ?? "";
        lookups.push(name);
        const uid = directory.get(name);
        const stdout = uid === undefined ? "" : `${name}:*:${uid}:100::/home:/bin/sh\n`;
        return { code: uid === undefined ? 2 : 0, stdout, stderr: "" };
      },
    },
  });
  /** Queries once a second, as the redirect reconciler does. */
  const after = async (seconds: number, user: string): Promise<number | undefined> => {
    for (let i = 0; i < seconds; i++) {
      host.nowMs += 1_000;
      users.uidOf(user);
      for (let tick = 0; tick < 5; tick++) await Promise.resolve();
    }
    return users.uidOf(user);
  };
  return { host, users, after };
}

test("users in /etc/passwd need no lookup, and others are looked up at most every ten seconds", async () => {
  const { host, users, after } = world();
  await users.learn(["postgres", "alice"]);
  expect([users.uidOf("postgres"), users.uidOf("alice")]).toEqual([105, 70_001]);
  expect(host.lookups).toEqual(["alice"]);
  await after(60, "alice");
  expect(host.lookups.length).toBeLessThanOrEqual(7);
});

test("a user added later is found, and stays cached for a while if the directory server is unavailable", async () => {
  const { host, after } = world();
  expect(await after(5, "bob")).toBeUndefined();
  host.directory.set("bob", 70_002);
  expect(await after(1, "bob")).toBe(70_002); // The directory server may have started after the agent.
  host.directory.clear();
  expect(await after(200, "bob")).toBe(70_002);
  expect(await after(200, "bob")).toBeUndefined();
});

test("the uid of a dynamic user is dropped at once, because another unit may get it", async () => {
  const { host, after } = world();
  host.directory.set("web", 61_500);
  expect(await after(11, "web")).toBe(61_500);
  host.directory.delete("web");
  expect(await after(11, "web")).toBeUndefined();
});

test("lookups of an unknown user back off to every ten seconds", async () => {
  const { host, after } = world();
  await after(600, "nobody-here");
  expect(host.lookups.length).toBeLessThan(120);
});

test("systemd's dynamic users resolve without a lookup while their units run", () => {
  const dynamic = mkdtempSync(join(tmpdir(), "ironmesh-dynamic-"));
  symlinkSync("61500", join(dynamic, "direct:job"));
  symlinkSync("job", join(dynamic, "direct:61500"));
  const uids = ["job", "61500", "other", "../job", "root"].map((user) => knownUidOf(user, dynamic));
  expect(uids).toEqual([61_500, undefined, undefined, undefined, 0]);
  rmSync(dynamic, { recursive: true });
});

test("a numeric user name is not treated as a uid", async () => {
  const { host, users } = world();
  host.directory.set("0", 0);
  await users.learn(["0"]);
  expect([users.uidOf("0"), host.lookups]).toEqual([undefined, []]);
});
