// Applies, compares and removes the guard on this host. Its rules are defined in ruleset.ts.

import { isIpv6Text } from "#agent/base/net/ip-text.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { isSetByOperator } from "#agent/os/host/fwmark-accept.ts";
import { hasIpsec } from "#agent/os/host/host-facts.ts";
import type { Runner } from "#agent/os/process/exec.ts";
import { describeFailure, describeKill } from "#agent/os/process/exec-error.ts";
import { failIfKilled } from "#agent/redirect/backends/killed-programs.ts";
import { hookDifferences } from "#agent/redirect/backends/nft-hooks.ts";
import { readTable, type TableView } from "#agent/redirect/backends/nft-kernel.ts";
import { antiSpoofingCommand } from "#agent/redirect/guard/rules/anti-spoofing.ts";
import type { GuardForm } from "#agent/redirect/guard/rules/chain.ts";
import {
  type ContainerAddresses,
  closedContainerCommands,
} from "#agent/redirect/guard/rules/closed-containers.ts";
import { restartGraceCommands } from "#agent/redirect/guard/rules/egress.ts";
import { guardChains } from "#agent/redirect/guard/rules/ruleset.ts";
import { GUARD_TABLE } from "#agent/redirect/guard/rules/table.ts";
import { FIREWALLD } from "#agent/redirect/guard/rules/tproxy.ts";
import type { AddressPort, RedirectInput } from "#agent/redirect/plan/input.ts";
import type { RedirectPlan } from "#agent/redirect/plan/plan.ts";
import {
  NO_NFT,
  OWNERS_NEED,
  probeOwners,
  type SupportedInput,
  withMatchableOwners,
} from "./capabilities.ts";
import {
  batchesOf,
  endpointCommands,
  guardCommands,
  NO_OLDER,
  type OlderChange,
  olderCommands,
} from "./commands.ts";
import { type GuardOwnerConfig, isGuardOwnerAlive, sendToGuardOwner } from "./owner-process.ts";

export interface GuardResult {
  readonly hasChanged: boolean;
  /**
   * A limitation of this host's guard, as a sentence for the operator. Absent if that was not
   * checked.
   */
  readonly weakness?: string | undefined;
  /** The unplanned nftables tables that were removed, if any. */
  readonly removedTables?: readonly string[];
}

export const applyGuard = (
  plan: RedirectPlan,
  older: OlderChange,
  guardOwner: GuardOwnerConfig,
  runner: Runner,
): Promise<Result<GuardResult, string>> =>
  reconcileAll(plan, older, () => true, guardOwner, runner);

/** Only removes the guard from ports and endpoints that are no longer planned. */
export const narrowGuard = (
  plan: RedirectPlan,
  guardOwner: GuardOwnerConfig,
  runner: Runner,
): Promise<Result<GuardResult, string>> =>
  reconcileAll(
    plan,
    NO_OLDER,
    (command, isElementsOnly) => isElementsOnly && narrows(command),
    guardOwner,
    runner,
  );

/** Port conflicts are exempt from the guard, so adding one narrows it. */
const narrows = (command: string): boolean =>
  command.startsWith("delete element ") !== / conflicts_ip6? \{/.test(command);

async function reconcileAll(
  plan: RedirectPlan,
  older: OlderChange,
  isWanted: (command: string, isElementsOnly: boolean) => boolean,
  guardOwner: GuardOwnerConfig,
  runner: Runner,
): Promise<Result<GuardResult, string>> {
  const reconcileForm = (form: GuardForm): Promise<Result<boolean, string>> => {
    const remaining = async (): Promise<Result<string[], string>> => {
      const view = await readTable(runner, GUARD_TABLE[form]);
      if (!view.ok) return err(view.error.message);
      const commands = guardCommands(plan, form, view.value, older);
      const isElementsOnly = commands.every((command) => / element /.test(command.slice(0, 16)));
      return ok(commands.filter((command) => isWanted(command, isElementsOnly)));
    };
    return reconcileTable(form, remaining, guardOwner, runner);
  };
  const applyPlain = async (reason: string): Promise<Result<GuardResult, string>> => {
    const plain = await reconcileForm("plain");
    const weakness = `the guard does not survive \`nft flush ruleset\`: ${reason}`;
    return plain.ok ? ok({ hasChanged: plain.value, weakness }) : plain;
  };
  const { code, isKilled } = await probeOwners(runner);
  if (isKilled) return err(NFT_KILLED);
  if (code === 127) return err(NO_NFT);
  if (code !== 0) return await applyPlain(OWNERS_NEED);
  // The copy comes first, so that it protects while the owned table is recreated.
  const copy = await reconcileForm("copy");
  if (!copy.ok) return copy;
  const owned = await reconcileForm("owned");
  if (owned.ok) return ok({ hasChanged: copy.value || owned.value, weakness: undefined });
  const plain = await applyPlain(owned.error);
  if (plain.ok) return plain;
  // A slow owner process may have created its table meanwhile, and no other process may change that
  // table. The error of `plain` would blame missing privileges for that.
  const late = await reconcileForm("owned");
  return late.ok ? ok({ hasChanged: true, weakness: undefined }) : late;
}

/** Changes set elements without reading the tables. DriftDetector notices missing tables. */
async function changeElements(
  commandsFor: (form: GuardForm) => readonly string[],
  guardOwner: GuardOwnerConfig,
  runner: Runner,
): Promise<Result<{ readonly isSentToOwner: boolean; readonly rejection?: string }, string>> {
  const isOwned = await isGuardOwnerAlive(guardOwner);
  const text = `${commandsFor(isOwned ? "copy" : "plain").join("\n")}\n`;
  const result = await runner.run(["nft", "-f", "-"], text);
  if (result.isKilled || result.code === 127) return err(describeFailure(["nft"], result));
  if (result.code !== 0)
    return ok({ isSentToOwner: false, rejection: describeFailure(["nft"], result) });
  if (!isOwned) return ok({ isSentToOwner: false });
  const sent = await sendToGuardOwner(guardOwner, commandsFor("owned"), runner);
  return sent.ok ? ok({ isSentToOwner: true }) : sent;
}

export async function guardEndpoints(
  endpoints: readonly AddressPort[],
  older: OlderChange,
  guardOwner: GuardOwnerConfig,
  runner: Runner,
): Promise<Result<unknown, string>> {
  if (endpoints.length === 0) return ok(undefined);
  return await changeElements(
    (form) => [...olderCommands(older, form), ...endpointCommands("add", endpoints, form)],
    guardOwner,
    runner,
  );
}

export async function unguardEndpoints(
  endpoints: readonly AddressPort[],
  guardOwner: GuardOwnerConfig,
  runner: Runner,
): Promise<Result<unknown, string>> {
  if (endpoints.length === 0) return ok(undefined);
  const commandsFor = (form: GuardForm): string[] => endpointCommands("delete", endpoints, form);
  const changed = await changeElements(commandsFor, guardOwner, runner);
  // Wait, because an endpoint that is no longer redirected must not be rejected even briefly.
  if (changed.ok && changed.value.isSentToOwner) await untilGone(endpoints, runner);
  return changed;
}

/** Call after conntrack entries were restored. Otherwise another loss would reset them at once. */
export const restartGrace = (
  guardOwner: GuardOwnerConfig,
  runner: Runner,
): Promise<Result<unknown, string>> =>
  changeElements((form) => restartGraceCommands(GUARD_TABLE[form]), guardOwner, runner);

/** See closed-containers.ts. Each line is one transaction, so only a very long list is briefly incomplete. */
export const closeContainers = (
  addresses: ContainerAddresses,
  guardOwner: GuardOwnerConfig,
  runner: Runner,
): Promise<Result<unknown, string>> =>
  changeElements(
    (form) =>
      batchesOf(closedContainerCommands(GUARD_TABLE[form], addresses), 0).map((some) =>
        some.join("; "),
      ),
    guardOwner,
    runner,
  ).then((done) => (done.ok && done.value.rejection ? err(done.value.rejection) : done));

/** See antiSpoofingCommand(). It reports no error, because the self-test probes the effect. */
export async function listAntiSpoofing(
  devices: readonly string[],
  replaces: boolean,
  guardOwner: GuardOwnerConfig,
  runner: Runner,
): Promise<void> {
  const command = antiSpoofingCommand(GUARD_TABLE.owned, devices, replaces);
  if (await isGuardOwnerAlive(guardOwner)) await sendToGuardOwner(guardOwner, [command], runner);
  else await runner.run(["nft", command]);
}

async function untilGone(endpoints: readonly AddressPort[], runner: Runner): Promise<void> {
  // The last element that was sent to the owner process.
  const last = endpoints.findLast(([address]) => isIpv6Text(address)) ?? endpoints.at(-1);
  const [command = ""] = endpointCommands("add", last === undefined ? [] : [last], "owned");
  const argv = ["nft", command.replace("add", "get")];
  const startMs = performance.now();
  while (performance.now() - startMs < TIMEOUT_MS && (await runner.run(argv)).code === 0)
    await new Promise((resolve) => setTimeout(resolve, POLL_MS));
}

const NFT_KILLED = describeKill("nft");

/**
 * Reduces `input` to the features that this host supports, and describes the omitted parts. Fails if
 * a probe was killed, because a busy host must not get weaker rules.
 */
export function restrictToSupported(
  input: RedirectInput,
  runner: Runner,
): Promise<Result<SupportedInput, string>> {
  return failIfKilled(runner, async (watched) => {
    const matched = await withMatchableOwners(input, watched);
    const able = await withOwnedTables(matched.input, watched);
    if (matched.weakness === undefined) return ok(able);
    const others = able.weakness === undefined ? "" : `; ${able.weakness}`;
    return ok({ input: able.input, weakness: `${matched.weakness}${others}` });
  });
}

async function withOwnedTables(input: RedirectInput, runner: Runner): Promise<SupportedInput> {
  const { code } = await probeOwners(runner);
  const consultsFirewall = await hasFirewalld(runner);
  const keepsForeignMarks = !hasIpsec() || (await isSetByOperator(runner));
  const probed = { ...input, consultsFirewall, keepsForeignMarks };
  if (code === 0) return { input: probed };
  const openPorts = input.workloads.flatMap((workload) => workload.openPorts ?? []);
  const workloads = input.workloads.map((workload) => ({ ...workload, openPorts: [] }));
  const able = { ...probed, workloads };
  if (openPorts.length === 0) return { input: able };
  const weakness = `ports ${openPorts.join(", ")} are refused while the agent is down, not OPEN: ${OWNERS_NEED}`;
  return { input: able, weakness };
}

const hasFirewalld = async (runner: Runner): Promise<boolean> =>
  (await runner.run(["nft", "list", "chain", ...Object.values(FIREWALLD)])).code === 0;

const TIMEOUT_MS = 5_000;
const POLL_MS = 10;

/** `remaining` returns the commands that are still needed. */
async function reconcileTable(
  form: GuardForm,
  remaining: () => Promise<Result<string[], string>>,
  guardOwner: GuardOwnerConfig,
  runner: Runner,
): Promise<Result<boolean, string>> {
  const commands = await remaining();
  if (!commands.ok) return commands;
  if (commands.value.length === 0) return ok(false);
  if (form !== "owned") {
    const argv = ["nft", "-f", "-"];
    const result = await runner.run(argv, `${commands.value.join("\n")}\n`);
    return result.code === 0 ? ok(true) : err(describeFailure(argv, result));
  }
  return await reconcileOwned(commands.value, remaining, guardOwner, runner);
}

async function reconcileOwned(
  commands: readonly string[],
  remaining: () => Promise<Result<string[], string>>,
  guardOwner: GuardOwnerConfig,
  runner: Runner,
): Promise<Result<boolean, string>> {
  const startMs = performance.now();
  let sent = "";
  for (let left = commands; left.length > 0; ) {
    // If the owner process had to be replaced, its table is gone, so more commands are needed than
    // at first. But a table that it is still building must not be deleted again.
    const isBuilding = sent.includes("flags owner") && left[0]?.startsWith("delete table") === true;
    if (left.join() !== sent && !isBuilding) {
      const done = await sendToGuardOwner(guardOwner, left, runner);
      if (!done.ok) return done;
      sent = left.join();
    }
    if (performance.now() - startMs > TIMEOUT_MS)
      return err(
        `the process that holds the guard did not change it (${left[0]?.slice(0, 60)}...): end the process that reads ${guardOwner.path}, the agent starts another one`,
      );
    await new Promise((resolve) => setTimeout(resolve, POLL_MS));
    const now = await remaining();
    if (!now.ok) return now;
    left = now.value;
  }
  return ok(true);
}

/** Returns one sentence for each difference from the plan. */
export async function guardDifferences(
  plan: RedirectPlan,
  runner: Runner,
): Promise<Result<string[], string>> {
  const found: string[] = [];
  const { code, isKilled } = await probeOwners(runner);
  if (isKilled) return err(NFT_KILLED);
  if (code === 127) return err(NO_NFT);
  const forms: readonly GuardForm[] = code === 0 ? ["copy", "owned"] : ["plain"];
  for (const form of forms) {
    const view = await readTable(runner, GUARD_TABLE[form]);
    if (!view.ok) return err(view.error.message);
    found.push(...tableDifferences(plan, form, view.value));
  }
  return ok(found);
}

function tableDifferences(
  plan: RedirectPlan,
  form: GuardForm,
  view: TableView | undefined,
): string[] {
  const table = GUARD_TABLE[form];
  if (view === undefined) return [`table ${table} is missing`];
  const hooks = hookDifferences(table, guardChains(plan, form), view);
  if (hooks.length > 0) return hooks;
  return guardCommands(plan, form, view).length > 0 ? [`table ${table} is not as planned`] : [];
}
