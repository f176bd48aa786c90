// Sends the calls of scenarios through two proxies with real sockets.
import type { Socket } from "node:net";
import type { Apps } from "./apps.ts";
import type { Call, Outcome, Scenario } from "./call.ts";
import { send } from "./client.ts";
import type { Comparison } from "./compare.ts";
import { withoutResponse } from "./http1-text.ts";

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

export async function compareProxies(
  direction: Comparison["direction"],
  scenarios: readonly Scenario[],
  agent: RunningProxy,
  envoy: RunningProxy,
): Promise<Comparison[]> {
  const comparisons: Comparison[] = [];
  for (const scenario of scenarios) {
    for (const proxy of [envoy, agent]) await applyTo(proxy, scenario);
    for (const call of scenario.calls) {
      const [ours, theirs] = await Promise.all([
        callThrough(agent, call),
        callThrough(envoy, call),
      ]);
      comparisons.push({ direction, yaml: scenario.yaml, call, ours, envoy: theirs });
    }
  }
  return comparisons;
}
