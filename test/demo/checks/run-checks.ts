// `npm start -- --check`: runs the demo unattended, and prints one line for each step.

import colors from "picocolors";
import { messageOf } from "#agent/base/errors.ts";
import { findConsul } from "#cli/demo/lab/consul.ts";
import type { Demo, MakeDemo } from "#cli/demo/lab/demo.ts";
import type { Progress } from "#cli/demo/lab/progress.ts";
import { logPath } from "#cli/demo/lab/run-directory.ts";
import { IS_ROOTLESS, MISSING_FOR_NAMESPACES } from "#cli/demo/parts/privileges.ts";
import { missingPrograms } from "#cli/demo/parts/system-programs.ts";
import { Capture } from "#test/demo/capture.ts";
import { installHelpers } from "#test/demo/helpers.ts";
import { rootlessAuthorization, rootlessMtls } from "#test/demo/rootless-steps.ts";
import { agentDeath } from "./agent-death.ts";
import { authorization } from "./authorization.ts";
import { canary } from "./canary.ts";
import { endUsers } from "./end-users.ts";
import { extAuthz } from "./ext-authz.ts";
import { fairShares } from "./fair-shares.ts";
import { membership } from "./membership.ts";
import { onConsul } from "./on-consul.ts";
import { peerAuthentication } from "./peer-authentication.ts";
import { plugin } from "./plugin.ts";
import { powerLoss } from "./power-loss.ts";
import { quota } from "./quota.ts";
import { removal } from "./removal.ts";
import { rotation } from "./rotation.ts";
import type { Effort, Step } from "./step.ts";
import { upgrade } from "./upgrade.ts";
import { wire } from "./wire.ts";
import { withoutServer } from "./without-server.ts";

const STEPS: readonly Step[] = [
  membership,
  IS_ROOTLESS ? rootlessMtls : wire,
  canary,
  peerAuthentication,
  IS_ROOTLESS ? rootlessAuthorization : authorization,
  powerLoss,
  withoutServer,
  rotation,
  agentDeath,
  upgrade,
  fairShares,
  endUsers,
  extAuthz,
  quota,
  plugin,
  removal,
  onConsul,
];
export const STEP_NUMBERS: readonly number[] = STEPS.map(({ number }) => number);

/** The steps that the rootless mode cannot run, with the reason. */
const NEED_NAMESPACES: ReadonlyMap<number, string> = new Map([
  [powerLoss.number, "it disconnects a host's network interface"],
  [agentDeath.number, "it tests the firewall rules"],
  [upgrade.number, "it replaces the executable by a bind mount"],
  [removal.number, "it removes the redirect"],
  [onConsul.number, "it runs Consul in a network namespace"],
]);

/** What the step needs and this machine lacks. Undefined: the step can run. */
function missingFor(step: number): string | undefined {
  if (IS_ROOTLESS) {
    const reason = NEED_NAMESPACES.get(step);
    return reason && `${MISSING_FOR_NAMESPACES}: ${reason}`;
  }
  if (step === onConsul.number && findConsul() === undefined)
    return "consul (bash test/peers/consul)";
  const readsPackets = [...NEEDS_CAPTURE, agentDeath.number].includes(step);
  return readsPackets ? missingPrograms(["tcpdump"]) : undefined;
}

/** Steps that need a demo of their own, run after the others. */
const APART: readonly Step[] = [onConsul];

export interface CheckOptions {
  readonly registry: "embedded" | "consul";
  readonly parts: readonly number[];
  readonly effort: Effort;
}

/** Resolves to the exit code. */
export async function runChecks(
  makeDemo: MakeDemo,
  progress: Progress,
  { registry, parts, effort }: CheckOptions,
): Promise<number> {
  for (const number of parts) {
    const missing = missingFor(number);
    if (missing !== undefined) progress.line(`skipped ${number}, which needs ${missing}`);
  }
  const steps = STEPS.filter(({ number }) => parts.includes(number) && !missingFor(number));
  if (steps.length === 0) {
    progress.line(colors.red("none of the selected steps can run here"));
    return 1;
  }
  const together = steps.filter((step) => !APART.includes(step));
  const apart = steps.filter((step) => APART.includes(step));
  let passed = 0;
  let demo: Demo | undefined;
  for (const [group, store] of [
    [together, registry],
    [apart, "consul"],
  ] as const) {
    if (group.length === 0) continue;
    await demo?.stop(); // Both demos use the same addresses and names.
    demo = makeDemo(store);
    const count = await runSteps(demo, progress, { steps: group, effort });
    if (demo.lab.isDown) return 1; // interrupted
    passed += count;
    if (count < group.length) break;
  }
  const total = (progress.elapsedMs() / 1000).toFixed(1);
  progress.line(
    passed === steps.length
      ? colors.green(`all ${steps.length} steps passed in ${total} s`)
      : colors.red(`stopped after ${total} s: ${passed} of ${steps.length} steps passed`),
  );
  return passed === steps.length ? 0 : 1;
}

const NEEDS_CAPTURE: readonly number[] = [wire.number, onConsul.number];

interface Run {
  readonly steps: readonly Step[];
  readonly effort: Effort;
}

/**
 * Resolves to the number of passed steps. Stops at the first failure, because a failed step can
 * leave its policies applied or a process stopped.
 */
async function runSteps(demo: Demo, progress: Progress, run: Run): Promise<number> {
  const { steps, effort } = run;
  const isCaptured = !IS_ROOTLESS && steps.some(({ number }) => NEEDS_CAPTURE.includes(number));
  let capture: Capture | undefined;
  const beganMs = progress.elapsedMs();
  const url = await demo.start(async () => {
    await installHelpers();
    if (isCaptured) capture = await Capture.start(demo.lab, logPath("capture"));
  });
  const startedMs = progress.elapsedMs() - beganMs;
  const on = demo.consul === undefined ? "" : " on Consul";
  progress.line(
    `five hosts and the bookstore${on}: first page after ${(startedMs / 1000).toFixed(1)} s`,
  );
  let passed = 0;
  for (const step of steps) {
    if (demo.lab.isDown) break; // interrupted
    const sinceMs = progress.elapsedMs();
    const log = (text: string): void => progress.step(`step ${step.number}: ${text}`);
    const report = (verdict: string, details: string): void => {
      const seconds = ((progress.elapsedMs() - sinceMs) / 1000).toFixed(1);
      progress.line(`${verdict} ${step.number} ${step.claim}: ${details} (${seconds} s)`);
    };
    try {
      report(colors.green("ok"), await step.run({ demo, url, capture, effort, log }));
    } catch (cause) {
      report(colors.red("NOT OK"), messageOf(cause));
      demo.keepLogs();
      break;
    }
    passed += 1;
  }
  return passed;
}
