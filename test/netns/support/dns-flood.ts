// Checks the guard's limit on the DNS queries of one sender.
import { expect } from "bun:test";
import type { Actor, Lab } from "./lab.ts";

const QUERIES = 20_000;
const [PER_SECOND, BURST] = [20_000, 2_048];

/** The queries of `sender` to `server` must be captured. */
export async function expectLimitedFlood(lab: Lab, sender: Actor, server: string): Promise<void> {
  const table = `table inet arrived {
    chain input { type filter hook input priority 1000; udp dport 53 counter; }
  }`;
  expect((await lab.runner.run(["nft", "-f", "-"], `${table}\n`)).stderr).toBe("");
  const { errors, ms } = await sender.send<{ errors: number; ms: number }>({
    act: "floodQueries",
    server,
    count: QUERIES,
  });
  const { stdout } = await lab.runner.run(["nft", "list", "table", "inet", "arrived"]);
  await lab.runner.run(["nft", "delete", "table", "inet", "arrived"]);
  const arrived = Number(/packets (\d+)/.exec(stdout)?.[1]);
  expect(errors).toBe(0);
  expect(arrived).toBeGreaterThanOrEqual(BURST);
  expect(arrived).toBeLessThan(2 * BURST + (PER_SECOND * ms) / 1_000);
}
