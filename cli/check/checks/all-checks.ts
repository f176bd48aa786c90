// All checks of `meshctl check`, in report order.

import type { Facts } from "#cli/check/facts.ts";
import type { Finding } from "#cli/host/finding.ts";
import { checkAgent } from "./agent.ts";
import { checkCallers } from "./callers.ts";
import { checkClock } from "./clock.ts";
import { checkConntrack } from "./conntrack.ts";
import { checkGossip } from "./gossip.ts";
import { checkHost } from "./host.ts";
import { checkKernel } from "./kernel.ts";
import { checkLeftovers } from "./leftovers.ts";
import { checkNames } from "./names.ts";
import { checkNetworks } from "./networks.ts";
import { checkOwnPrograms } from "./own-programs.ts";
import { checkPorts } from "./ports.ts";
import { checkRedirect } from "./redirect.ts";
import { checkServer } from "./server.ts";
import { checkTrust } from "./trust.ts";
import { checkWorkloads } from "./workloads.ts";

const CHECKS: readonly ((facts: Facts) => readonly Finding[])[] = [
  checkHost,
  checkKernel,
  checkConntrack,
  checkAgent,
  checkPorts,
  checkServer,
  checkClock,
  checkTrust,
  checkNames,
  checkGossip,
  checkNetworks,
  checkRedirect,
  checkLeftovers,
  checkWorkloads,
  checkOwnPrograms,
  checkCallers,
];

export const findingsOf = (facts: Facts): readonly Finding[] =>
  CHECKS.flatMap((check) => check(facts));
