// Keeps an upgrade from becoming an outage: finds calls that work under the previous release, and
// would stop under this one. The checks run twice, and change nothing on the host:
//
//   `meshctl upgrade`  prints the obstacles, and takes the operator's confirmation
//   the new process    refuses to take over without it, because a canary wave bypasses the command
//
// The second run has the agent's user and capabilities. To add a check, write an UpgradeCheck in a
// file of this folder, and list it below. Delete it when its release is no longer the newest.

import { existsSync, rmSync, writeFileSync } from "node:fs";
import type { AgentOptions } from "#agent/api/options/agent-options.ts";
import { messageOf } from "#agent/base/errors.ts";
import { VERSION } from "#agent/base/release.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import { linesOf, paragraphs } from "#cli/base/safe-text.ts";
import type { Programs } from "#cli/options/programs.ts";
import { checkBlockedContainers } from "./blocked-containers.ts";
import { checkClosedContainers } from "./closed-containers.ts";
import { closedWorkloads } from "./closed-workloads.ts";
import { checkGuard } from "./guard.ts";
import { keptOutClients } from "./kept-out-clients.ts";
import { furtherAddresses, resolvedWorkloads, unverifiedEmails } from "./members.ts";
import type { Obstacle, UpgradeCheck } from "./obstacle.ts";
import { olderConnections } from "./older-connections.ts";

const CHECKS: readonly UpgradeCheck[] = [
  checkGuard,
  keptOutClients,
  checkBlockedContainers,
  checkClosedContainers,
  furtherAddresses,
  resolvedWorkloads,
  unverifiedEmails,
  closedWorkloads,
  olderConnections,
];

export async function findObstacles(
  options: AgentOptions,
  programs: Programs,
): Promise<readonly Obstacle[]> {
  const found: Obstacle[] = [];
  const stored = await programs.readStoredState(options).catch((cause: unknown) => {
    const problem = `the agent's recorded calls cannot be checked: ${messageOf(cause)}`;
    found.push({ problem, remedy: "Check this host against the changelog's upgrade steps." });
    return { snapshot: undefined, calls: [] };
  });
  const host = { options, programs, ...stored };
  for (const check of CHECKS)
    if (!found.some(({ isFatal }) => isFatal)) found.push(...(await check(host)));
  return found;
}

export const obstacleLines = (obstacles: readonly Obstacle[]): string[] =>
  paragraphs(obstacles.map(({ problem, remedy }) => [problem, remedy].flatMap(linesOf)));

/** For the new process. Throws unless it may replace an agent of the previous release. */
export async function refuseUnconfirmed(options: AgentOptions, programs: Programs): Promise<void> {
  const isConfirmed = existsSync(confirmationOf(options));
  const open = (await findObstacles(options, programs)).filter(
    ({ isFatal }) => isFatal || !isConfirmed,
  );
  if (open.length > 0)
    throw new CommandFailure([
      `the upgrade to ${VERSION} would break calls; run \`meshctl upgrade\` on this host:`,
      ...obstacleLines(open),
    ]);
}

/** Runs `upgrade` while the new process can see the operator's confirmation. */
export async function whileConfirmed<T>(
  options: AgentOptions,
  upgrade: () => Promise<T>,
): Promise<T> {
  const file = confirmationOf(options);
  rmSync(file, { force: true });
  // The agent's user owns the directory, so root must not follow a link there.
  writeFileSync(file, "", { flag: "wx" });
  try {
    return await upgrade();
  } finally {
    rmSync(file, { force: true });
  }
}

const confirmationOf = ({ adminSocket }: AgentOptions): string => `${adminSocket}.confirmed`;
