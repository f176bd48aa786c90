// Finds the obstacles to the agent's start, so that `meshctl join` refuses before it uses the token.
import { accessSync, constants, existsSync } from "node:fs";
import { dirname } from "node:path";
import { type AgentOptions, MANUAL_SETUP_PAGE } from "#agent/api/options/agent-options.ts";
import { isLoopback } from "#agent/base/net/ip-text.ts";
import { readText } from "#agent/io/host-files.ts";
import { readSocketTable } from "#agent/io/socket-table.ts";
import type { Gap } from "#agent/redirect/guard/capabilities.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import { LISTENERS } from "#cli/check/checks/agent-ports.ts";
import { isRoot } from "./system.ts";
import { ACCEPTED_GAPS_FILE } from "./unit-files.ts";

const CAP_NET_ADMIN = 1n << 12n;
export const TOKEN_UNUSED = "the token is still good";

/** Throws if this process cannot become the agent. */
export function refuseForeground({ adminSocket }: AgentOptions): void {
  const refusal = (reason: string): CommandFailure =>
    new CommandFailure(
      `--run cannot start the agent: ${reason}`,
      `join as root without --run, or follow ${MANUAL_SETUP_PAGE}; ${TOKEN_UNUSED}`,
    );
  if (isRoot()) throw refusal("it must not run as root, because the redirect exempts its user");
  const [, effective = "0"] = /^CapEff:\s*(\w+)/m.exec(readText("/proc/self/status") ?? "") ?? [];
  if ((BigInt(`0x${effective}`) & CAP_NET_ADMIN) === 0n) throw refusal("it needs CAP_NET_ADMIN");
  const directory = dirname(adminSocket);
  try {
    accessSync(existsSync(directory) ? directory : dirname(directory), constants.W_OK);
  } catch {
    throw refusal(`this user cannot create ${adminSocket}`);
  }
}

/** Throws if this host has no guard, or a weaker one that the operator has not accepted by name. */
export function refuseGaps(gaps: readonly Gap[], given: readonly string[]): void {
  const missing = gaps.find(({ guard }) => guard === "missing");
  if (missing) throw new CommandFailure(missing.found, `${missing.hint}; ${TOKEN_UNUSED}`);
  const accepted = [...given, ...(readText(ACCEPTED_GAPS_FILE) ?? "").split(/\s+/)];
  const weaker = gaps.filter(({ guard }) => guard === "weaker");
  if (weaker.every(({ name }) => accepted.includes(name))) return;
  throw new CommandFailure(
    `this host cannot have the whole guard. ${weaker.map(({ name, found }) => `${name}: ${found}`).join(". ")}`,
    `upgrade the kernel and nft, or join with --accept-gap ${weaker.map(({ name }) => name)}; ${TOKEN_UNUSED}`,
  );
}

/** Throws if a port of the data path is taken. An agent of `serviceUid` will be restarted. */
export function refuseTakenPorts(serviceUid?: number): void {
  const others = readSocketTable("tcp", "listen").filter(({ uid }) => uid !== serviceUid);
  for (const { uid, local } of others) {
    const isLocal = isLoopback(local.address) || ["0.0.0.0", "::"].includes(local.address);
    if (LISTENERS.some(({ port, on }) => port === local.port && (on === "all" || isLocal)))
      throw new CommandFailure(
        `the agent needs port ${local.port}, which a process of uid ${uid} has`,
        `stop that process (\`ss -ltnp 'sport = :${local.port}'\` names it); ${TOKEN_UNUSED}`,
      );
  }
}
