// Tests listing conntrack's entries, in a network namespace of the test.
import { expect, test } from "bun:test";
import { spawnSync } from "node:child_process";
import { resolve } from "node:path";
import { isSkipped, NEEDS_PRIVILEGES } from "#test/support/base/skip.ts";

const privilegedTest = test.skipIf(isSkipped("conntrack over netlink", NEEDS_PRIVILEGES));

const SCRIPT = `
import { ConntrackSocket } from ${JSON.stringify(resolve("agent/os/netlink/conntrack-socket.ts"))};
const conntrack = new ConntrackSocket();
const at = (address, port) => ({ address, port });
const open = (from, to) => conntrack.restore({ from, to, redirectedTo: undefined });
for (let port = 1; port <= 2_000; port++) open(at("10.0.0.1", port), at("10.0.0.2", 80));
const wanted = [at("10.0.0.3", 80), at("10.0.0.3", 81), at("fd00::3", 81)];
for (const to of wanted) open(at(to.address.replace(/3$/, "1"), 1), to);
const list = async (destinations) => {
  let lookup;
  setImmediate(() => (lookup = conntrack.lookup({ from: at("10.0.0.1", 1), to: wanted[0] })));
  const found = await conntrack.listDirect(destinations);
  return [found.map(({ to }) => to.address + " " + to.port).sort(), lookup ?? "did not run"];
};
const unused = Array.from({ length: 20 }, (_, i) => at("10.0.0.9", 1_000 + i));
console.log(JSON.stringify([await list(wanted), await list([...wanted, ...unused]), await list(wanted.slice(1))]));
`;

privilegedTest("a long listing lets other requests run, and the kernel omits other ports", () => {
  const args = ["-n", process.execPath, "-e", SCRIPT];
  const { stdout, stderr } = spawnSync("unshare", args, { encoding: "utf8" });
  expect(stderr).toBe("");
  const all = ["10.0.0.3 80", "10.0.0.3 81", "fd00::3 81"];
  expect(JSON.parse(stdout)).toEqual([
    [all, "direct"],
    [all, "direct"],
    [all.slice(1), "did not run"],
  ]);
});
