// Sends the calls of scenarios through two proxies with real sockets.
import type { Socket } from "node:net";
import type { Apps } from "./apps.ts";
import type { Call, Outcome, Scenario } from "./call.ts";
import { send } from "./client.ts";
import type { Comparison } from "./compare.ts";
import { withoutResponse } from "./http1-text.ts";

/** Time for mirrored and asynchronous requests that are still under way after the last response. */
const MIRRORS_MS = 500;

/** A proxy with its own apps. */
export interface RunningProxy extends Disposable {
  readonly apps: Apps;
  /** Replaces the previous scenario's resources. */
  apply(scenario: Scenario): Promise<void> | void;
  connect(call: Call): Promise<Socket>;
  /** Waits until the earlier calls have had their effect on later ones. */
  settle?(): Promise<unknown>;
}

export async function callThrough(proxy: RunningProxy, given: Call): Promise<Outcome> {
  const { call, requests } = proxy.apps.expect(given);
  const socket = await proxy.connect(call).catch((error: NodeJS.ErrnoException) => {
    if (error.code !== "ECONNREFUSED" && error.code !== "ECONNRESET") throw error;
  });
  return { ...(socket ? await send(socket, call) : withoutResponse("closed")), requests };
}

export async function applyTo(proxy: RunningProxy, scenario: Scenario): Promise<void> {
  try {
    await proxy.apply(scenario);
  } catch (cause) {
    throw new Error(`${scenario.calls[0]?.name}: ${cause}\n${scenario.yaml}`);
  }
}

/**
 * Envoy has its turn first. The agent's event loop would delay each step of its configuration,
 * because they share this thread.
 */
export async function compareProxies(
  direction: Comparison["direction"],
  scenarios: readonly Scenario[],
  startAgent: () => Promise<RunningProxy>,
  startEnvoy: () => Promise<RunningProxy>,
): Promise<Comparison[]> {
  using envoy = await startEnvoy();
  const theirs = await outcomesOf(envoy, scenarios);
  using agent = await startAgent();
  const ours = await outcomesOf(agent, scenarios);
  const comparisons = scenarios
    .flatMap(({ yaml, calls }) => calls.map((call) => ({ direction, yaml, call })))
    .map((common, i) => ({ ...common, ours: ours[i] as Outcome, envoy: theirs[i] as Outcome }));
  if (/mirror|httpCall/.test(scenarios.map(({ yaml }) => yaml).join())) await Bun.sleep(MIRRORS_MS);
  return comparisons;
}

async function outcomesOf(proxy: RunningProxy, scenarios: readonly Scenario[]): Promise<Outcome[]> {
  const outcomes: Outcome[] = [];
  for (const scenario of scenarios) {
    await applyTo(proxy, scenario);
    const { calls, isConcurrent } = scenario;
    if (isConcurrent)
      outcomes.push(...(await Promise.all(calls.map((call) => callThrough(proxy, call)))));
    else for (const call of calls) outcomes.push(await callThrough(proxy, call));
  }
  return outcomes;
}
