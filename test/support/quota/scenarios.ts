// Simulated runs of mesh-wide rate limits, for registry/quota/quota-server.test.ts.
import type { TokenRequest } from "#agent/quota/messages.ts";
import { arrivals, pickHost, type Shape, Tally } from "./load.ts";
import { LIMIT, SimulatedQuotas } from "./simulated-quotas.ts";

export interface Scenario {
  readonly hosts: number;
  readonly limit: number;
  /** Requests per second of all hosts. */
  readonly offered: number;
  readonly shape: Shape;
  readonly seconds: number;
  readonly seed?: number;
  /** Of the honest hosts. Default 2. */
  readonly roundTripMs?: number;
  /** Happens to the leader after a third of the run. A frozen leader resumes after two thirds. */
  readonly fault?: "killed" | "cut_off" | "frozen";
  /** Adds a host that sends GREEDY every millisecond. */
  readonly hasHoarder?: boolean;
}

export const GREEDY: TokenRequest = {
  id: 0,
  limit: LIMIT,
  key: "",
  needed: 1e9,
  prefetch: 1e9,
  returned: 0,
  kept: 0,
  denied: 0,
};

/** Shares count after this time, when the first burst is spent. */
export const SETTLED_MS = 3_000;

export async function simulate(scenario: Scenario) {
  const { limit, shape, seconds, seed = 1, fault } = scenario;
  const mesh = new SimulatedQuotas({ seed }).setRate({ tokensPerMs: limit / 1_000, burst: limit });
  const hosts = Array.from({ length: scenario.hosts }, (_, i) => ({
    ...mesh.addHost(`host-${i}`),
    offered: 0,
    admitted: 0,
  }));
  await mesh.pass(1_000);
  mesh.setRoundTrip(scenario.roundTripMs ?? 2);
  const { leader, clock, random } = mesh;
  if (leader === undefined) throw new Error("no server leads");
  mesh.selected.add("hoarder");
  const hoarder = leader.server.accept("hoarder", { send() {}, close() {} });
  const [tally, due, startMs] = [
    new Tally(limit),
    arrivals(scenario.offered, random),
    clock.nowMs(),
  ];
  const send = (atMs: number): void => {
    const host = hosts[pickHost(shape, hosts.length, atMs, random)] as (typeof hosts)[number];
    const counted = Number(atMs >= SETTLED_MS);
    tally.offer(atMs);
    host.offered += counted;
    const waits = host.request((verdict) => {
      if (verdict === "unavailable") tally.unavailable++;
      if (verdict !== "granted") return;
      tally.admit(clock.nowMs() - startMs);
      host.admitted += counted;
    });
    tally.waited += Number(waits);
  };
  if (fault === "killed") clock.after(seconds * 333, () => mesh.kill());
  else if (fault !== undefined) {
    clock.after(seconds * 333, () => Object.assign(leader, { state: fault }));
    clock.after(seconds * 667, () => Object.assign(leader, { state: "up" }));
  }
  await mesh.pass(seconds * 1_000, (atMs) => {
    if (scenario.hasHoarder) hoarder.onText(JSON.stringify([GREEDY]));
    for (let count = due(atMs); count > 0; count--) send(atMs);
  });
  await mesh.pass(10);
  return {
    tally,
    worstShare: worstShare(hosts, limit * (seconds - SETTLED_MS / 1_000)),
  };
}

/** The least that an honest host got of its max-min fair share, beside one host with endless demand. */
export function worstShare(
  hosts: readonly { readonly offered: number; readonly admitted: number }[],
  tokens: number,
): number {
  let left = tokens;
  const parts = hosts
    .toSorted((a, b) => a.offered - b.offered)
    .map(({ offered, admitted }, i) => {
      const fair = Math.min(offered, left / (hosts.length + 1 - i));
      left -= fair;
      return fair === 0 ? 1 : admitted / fair;
    });
  return Math.min(...parts);
}
