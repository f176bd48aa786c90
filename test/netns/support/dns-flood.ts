// Checks the guard's limit on the DNS queries of one sender.
//
// The real rate cannot be tested on a busy machine. A slow sender never exceeds it, and a slow agent
// cannot read what it admits. The installed rules therefore run without a refill, so that exactly
// one burst passes at any speed. The agent's socket holds a whole burst.
import { expect } from "bun:test";
import { sendToGuardOwner } from "#agent/redirect/guard/owner-process.ts";
import { type Actor, eventually, type Lab } from "./lab.ts";

const BURST = 2_048;
/** As docs/reference/limits.md states it. */
const LIMIT = `limit rate over 20000/second burst ${BURST} packets`;
const NO_REFILL = `timeout 1h limit rate over 1/hour burst ${BURST} packets`;
const GUARD = "inet ironmesh_guard";

/**
 * The queries of `sender` to `server` must be captured. `whileLimited` runs while the sender is still
 * over its limit.
 */
export async function expectLimitedFlood(
  lab: Lab,
  sender: Actor,
  server: string,
  whileLimited?: () => Promise<void>,
): Promise<void> {
  const table = `table inet arrived {
    chain input { type filter hook input priority 1000; udp dport 53 counter; }
  }`;
  const restore = await stopRefill(lab);
  expect((await lab.runner.run(["nft", "-f", "-"], `${table}\n`)).stderr).toBe("");
  try {
    const errors = await sender.send<number>({ act: "floodQueries", server, count: 2 * BURST });
    const { stdout } = await lab.runner.run(["nft", "list", "table", "inet", "arrived"]);
    expect(errors).toBe(0);
    expect(Number(/packets (\d+)/.exec(stdout)?.[1])).toBe(BURST);
    await whileLimited?.();
  } finally {
    await lab.runner.run(["nft", "delete", "table", "inet", "arrived"]);
    await restore();
  }
}

/** Changes only the rate in the kernel's rules. Returns a function that reverts this. */
async function stopRefill(lab: Lab): Promise<() => Promise<void>> {
  const list = async (): Promise<string> =>
    (await lab.runner.run(["nft", "-a", "-t", `list table ${GUARD}`])).stdout;
  const commands: string[] = [];
  let chain = "";
  for (const line of (await list()).split("\n")) {
    chain = /^\tchain (\w+)/.exec(line)?.[1] ?? chain;
    const [, rule = "", set, handle] = /^\s*(.*@(dns_\w+) .*) # handle (\d+)$/.exec(line) ?? [];
    if (!rule.includes(LIMIT)) continue;
    // Each element of the set has its own copy of the limit.
    commands.push(
      `replace rule ${GUARD} ${chain} handle ${handle} ${rule}`,
      `flush set ${GUARD} ${set}`,
    );
  }
  expect(commands).not.toEqual([]);
  const use = async (limit: string): Promise<void> => {
    const line = commands.map((command) => command.replace(LIMIT, limit)).join("; ");
    expect((await sendToGuardOwner(lab.guard, [line], lab.runner)).ok).toBe(true);
    expect(await eventually(async () => (await list()).includes(limit), 5_000)).toBe(true);
  };
  await use(NO_REFILL);
  return () => use(LIMIT);
}
