// Tests reading nftables counters, fingerprints and chain state over netlink.
import { expect, test } from "bun:test";
import { spawnSync } from "node:child_process";
import { resolve } from "node:path";
import { isSkipped, NEEDS_PRIVILEGES } from "#test/support/base/skip.ts";

const privilegedTest = test.skipIf(isSkipped("nftables over netlink", NEEDS_PRIVILEGES));

const SCRIPT = `
import { NftSocket } from ${JSON.stringify(resolve("agent/os/netlink/nft-socket.ts"))};
const socket = new NftSocket();
const places = [["own", "first"], ["missing", "one"], ["own", "second"]].map(([table, name]) => ({ family: "inet", table, name }));
console.log(JSON.stringify([socket.packets(places), socket.packets(places), socket.generation()]).replaceAll("null", "-"));
`;
const TABLE = `
table inet own {
  counter first { packets 3 bytes 9; }
  counter second { packets 5 bytes 7; }
}`;

// Runs in its own network namespace, which only root may create.
privilegedTest(
  "one request reads several counters, including the first, and reports a missing one",
  () => {
    const run = 'nft -f - && exec "$0" -e "$1"';
    const args = ["-n", "sh", "-c", run, process.execPath, SCRIPT];
    const { stdout, stderr } = spawnSync("unshare", args, { input: TABLE, encoding: "utf8" });
    expect([stdout.trim(), stderr]).toEqual(["[[3,-,5],[3,-,5],2]", ""]);
  },
);

const FINGERPRINTS = `
import { execSync } from "node:child_process";
import { NftSocket } from ${JSON.stringify(resolve("agent/os/netlink/nft-socket.ts"))};
const read = new NftSocket().fingerprint([{ family: "inet", table: "own", name: "first" }], ["one", "two"]);
const changes = (command, own = 0) => {
  const before = read(0);
  execSync(command);
  return before !== read(own);
};
console.log(JSON.stringify({
  nothing: changes("true"),
  ownTransaction: changes("nft add table inet lease", 1),
  transaction: changes("nft add table inet other"),
  counter: changes("nft reset counter inet own first", 0),
  newSet: changes("ipset create two hash:ip"),
  element: changes("ipset add two 192.0.2.1"),
  otherSet: changes("ipset create three hash:ip"),
}));
`;

privilegedTest(
  "the fingerprint changes only with foreign transactions, counters and watched ipsets",
  () => {
    const run = 'nft -f - && exec "$0" -e "$1"';
    const args = ["-n", "sh", "-c", run, process.execPath, FINGERPRINTS];
    const { stdout, stderr } = spawnSync("unshare", args, { input: TABLE, encoding: "utf8" });
    expect(stderr).toBe("");
    expect(JSON.parse(stdout)).toEqual({
      nothing: false,
      ownTransaction: false,
      otherSet: false,
      transaction: true,
      counter: true,
      newSet: true,
      element: true,
    });
  },
);

const STATES = `
import { execFileSync } from "node:child_process";
import { NftSocket } from ${JSON.stringify(resolve("agent/os/netlink/nft-socket.ts"))};
const socket = new NftSocket();
const after = (command) => {
  execFileSync("nft", [command]);
  return [socket.chainState({ family: "inet", table: "own", name: "one" }), socket.tableState({ family: "inet", table: "own" }).isDormant];
};
const chain = (head) => after("add chain inet own one; delete chain inet own one; add chain inet own one { " + head + "; }");
const first = "type filter hook input priority 0";
const states = [first, first, "type nat hook input priority 0", "type filter hook output priority 0", "type filter hook input priority 1", first + "; policy drop"].map(chain);
states.push(after("add rule inet own one accept"), after("add table inet own { flags dormant; }"));
console.log(JSON.stringify(states.map(([state, isDormant]) => [states.findIndex(([other]) => other === state), isDormant])));
`;

privilegedTest(
  "a chain's state changes with its type, hook, priority, policy and rules, and a dormant table is detected",
  () => {
    const args = ["-n", "sh", "-c", 'nft -f - && exec "$0" -e "$1"', process.execPath, STATES];
    const { stdout, stderr } = spawnSync("unshare", args, { input: TABLE, encoding: "utf8" });
    expect(stderr).toBe("");
    expect(JSON.parse(stdout)).toEqual([
      ...[0, 0, 2, 3, 4, 5, 6].map((n) => [n, false]),
      [6, true],
    ]);
  },
);
