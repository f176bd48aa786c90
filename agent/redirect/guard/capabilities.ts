// Probes the features of this host's kernel and nft. Version numbers are unreliable, because Red
// Hat backports features to Linux 4.18.

import { err, ok, type Result } from "#agent/base/result.ts";
import type { ExecResult } from "#agent/io/program.ts";
import type { Runner } from "#agent/os/process/exec.ts";
import { describeFailure } from "#agent/os/process/exec-error.ts";
import { setName } from "#agent/redirect/backends/iptables.ts";
import { failIfKilled } from "#agent/redirect/backends/killed-programs.ts";
import { NFT_TABLE } from "#agent/redirect/backends/nft.ts";
import { ownersOf, type RedirectInput } from "#agent/redirect/plan/input.ts";
import type { RedirectPlan } from "#agent/redirect/plan/plan.ts";
import { guardCommands } from "./commands.ts";

/** A feature that this host lacks. */
export interface Gap {
  /** A stable identifier for programs. */
  readonly name: string;
  /** The missing feature and the consequence, in one or two sentences. */
  readonly found: string;
  readonly hint: string;
  /** `weaker`: a host joins only if its operator accepts that. Absent: the guard is whole. */
  readonly guard?: "weaker" | "missing";
}

export const OWNERS_NEED = "tables with an owner need Linux 5.12 and nft 1.0";

let probes = 0;

/**
 * Probes for owned tables. The table disappears when nft exits. Its name is unique, because other
 * processes may probe at the same time.
 */
export const probeOwners = (runner: Runner): Promise<ExecResult> =>
  runner.run(
    ["nft", "-f", "-"],
    `table inet ironmesh_probe_${process.pid}_${probes++} { flags owner; }\n`,
  );

/**
 * Probes for `socket wildcard`, by which the guard checks that a socket is bound to a specific
 * address (Linux 5.10, nft 0.9.7).
 */
export const probeBoundSockets = (runner: Runner): Promise<ExecResult> =>
  runner.run(
    ["nft", "-c", "-f", "-"],
    "table inet ironmesh_probe { chain probe { type filter hook input priority 0; socket wildcard 0 return; }; }\n",
  );

/** The kernel or nft rejects the rule itself. A missing permission or a time-out proves nothing. */
const isUnsupported = ({ code, stderr }: ExecResult): boolean =>
  code !== 0 &&
  code !== 127 &&
  /not supported|No such file or directory|syntax error|Invalid argument/i.test(stderr);

/** nft looks up a rule's cgroup below /sys/fs/cgroup. The probe names a file that exists there only with cgroups v2. */
const rejectsCgroups = async (runner: Runner): Promise<boolean> =>
  isUnsupported(
    await runner.run(
      ["nft", "-c", "-f", "-"],
      'table inet ironmesh_probe { chain probe { type filter hook output priority 0; socket cgroupv2 level 1 "cgroup.controllers" return; }; }\n',
    ),
  );

/**
 * Keeps the backend whose rules are in the kernel, so that no upgrade replaces them. Otherwise it
 * picks nft, unless only iptables can match cgroups here.
 */
export const chooseBackend = (runner: Runner): Promise<Result<RedirectPlan["backend"], string>> =>
  failIfKilled(runner, async (watched) => {
    // Lists only table names. Listing the rules can take many seconds (nft-outline.ts).
    const argv = ["nft", "list", "tables"];
    const nft = await watched.run(argv);
    if (nft.stdout.split("\n").includes(`table ${NFT_TABLE}`)) return ok("nft");
    const sets = await watched.run(["ipset", "list", "-n"]);
    const isInUse = sets.stdout.split("\n").includes(setName("endpoints", "ip"));
    const isPreferred = isInUse || nft.code !== 0 || (await rejectsCgroups(watched));
    if (isPreferred && sets.code === 0 && (await watched.run(["iptables-save"])).code === 0)
      return ok("iptables");
    if (nft.code === 0) return ok("nft");
    return err(nft.code === 127 ? NO_NFT : describeFailure(argv, nft));
  });

const CGROUPS_NEED =
  "nft matches a cgroup only with Linux 5.13, nft 0.9.9 and cgroups v2 at /sys/fs/cgroup; upgrade, or use the iptables backend";

/** An input that this host can load, and a sentence about the parts that were left out. */
export interface SupportedInput {
  readonly input: RedirectInput;
  readonly weakness?: string;
}

const isCgroup = ({ is }: { readonly is: string }): boolean => is === "cgroup" || is === "slice";

/**
 * Drops cgroup owners if nft cannot match them, because one rejected rule would fail the redirect
 * of all workloads. Merely starting a container adds such a rule.
 */
export async function withMatchableOwners(
  input: RedirectInput,
  runner: Runner,
): Promise<SupportedInput> {
  const named = input.workloads.filter((one) => ownersOf(one).some(isCgroup));
  if (input.backend !== "nft" || named.length === 0 || !(await rejectsCgroups(runner)))
    return { input };
  const workloads = input.workloads.map((workload) => {
    const [owner, ...otherOwners] = ownersOf(workload).filter((one) => !isCgroup(one));
    return { ...workload, owner, otherOwners };
  });
  const names = named.map(({ name }) => name).join(", ");
  const weakness = `in the host's network, processes of ${names} have no identity: ${CGROUPS_NEED}`;
  return { input: { ...input, workloads }, weakness };
}

/** Checks the guard's real rules without loading them. Linux before 5.2 lacks their NAT chains of family inet. */
async function rejectsGuard(plan: RedirectPlan, runner: Runner): Promise<boolean> {
  const tables = guardCommands(plan, "plain", undefined).filter((line) =>
    line.startsWith("table "),
  );
  const text = tables.join("\n").replaceAll("inet ironmesh_guard ", "inet ironmesh_probe ");
  return isUnsupported(await runner.run(["nft", "-c", "-f", "-"], `${text}\n`));
}

/** Finds none without CAP_NET_ADMIN. `sample`: a plan that uses every feature. Changes nothing on the host. */
export async function findGaps(
  sample: RedirectPlan,
  { runner, hasOnlyCgroupV1 }: { readonly runner: Runner; readonly hasOnlyCgroupV1: boolean },
): Promise<readonly Gap[]> {
  const [owners, bound] = await Promise.all([probeOwners(runner), probeBoundSockets(runner)]);
  if (owners.code === 126)
    throw new Error(`cannot start nft to probe the kernel: ${owners.stderr}`);
  // Old versions of nft reject the flag in several wordings, so every other failure counts.
  const lacksOwners = ![0, 127].includes(owners.code) && !/not permitted/i.test(owners.stderr);
  const gaps: readonly (readonly [applies: boolean, gap: Gap])[] = [
    [owners.code === 127, MISSING_NFT],
    [lacksOwners && (await rejectsGuard(sample, runner)), NO_NFT_GUARD],
    [lacksOwners, NO_OWNERS],
    [isUnsupported(bound), NO_BOUND_SOCKETS],
    [hasOnlyCgroupV1, NO_CGROUP_V2],
  ];
  return gaps.filter(([applies]) => applies).map(([, gap]) => gap);
}

const NO_OWNERS: Gap = {
  name: "table-owner",
  guard: "weaker",
  found: `${OWNERS_NEED}. Here a flush of the firewall opens declared ports until the agent restores its rules, and whileAgentIsDown: OPEN has no effect`,
  hint: "avoid `nft flush ruleset` while the agent is stopped, or upgrade the kernel and nft",
};
const MISSING_NFT: Gap = {
  name: "nft",
  guard: "missing",
  found: "the guard needs nft, which is not installed",
  hint: "install the package nftables",
};
export const NO_NFT = `${MISSING_NFT.found}: ${MISSING_NFT.hint}`;
const NO_NFT_GUARD: Gap = {
  name: "nft-guard",
  guard: "missing",
  found:
    "nft cannot load the guard, which needs Linux 5.2 and the modules nft_tproxy and nft_socket",
  hint: "install those modules, or boot a newer kernel",
};
const NO_BOUND_SOCKETS: Gap = {
  name: "socket-wildcard",
  guard: "weaker",
  found:
    "nft cannot match a socket's address (Linux 5.10, nft 0.9.7). A declared port is redirected at every address of this host, also where another program listens on it",
  hint: "give such a program another port",
};
const NO_CGROUP_V2: Gap = {
  name: "cgroup-v2",
  found:
    "cgroup v2 is not mounted. A Workload that selects a slice gets no identity for its outbound calls here",
  hint: "select processes by user or group, or boot with systemd.unified_cgroup_hierarchy=1",
};
