// The inputs of `meshctl check`, all read at one time (read-facts.ts). A fact that could not be
// read carries the reason, which a check reports instead of skipping it.

import type { AgentOptions } from "#agent/api/options/agent-options.ts";
import type { AgentCertificate, AgentStatus } from "#agent/api/session/admin.ts";
import type { MembersResponse } from "#agent/api/session/gossip.ts";
import type { JoinToken } from "#agent/api/session/session.ts";
import type { Result } from "#agent/base/result.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import type { RedirectOutcome } from "#agent/redirect/command.ts";
import type { DryRunOutcome } from "#agent/redirect/dry-run.ts";
import type { Gap } from "#agent/redirect/guard/capabilities.ts";
import { AS_ROOT, type NotChecked } from "#cli/host/finding.ts";
import type { HostFiles } from "#cli/host/state.ts";
import type { CallerFacts } from "./reading/callers.ts";
import type { Firewall } from "./reading/firewall.ts";
import type { GatewayFacts } from "./reading/gateways.ts";
import type { HostFacts, KernelFacts } from "./reading/host.ts";
import type { NamesFacts } from "./reading/names.ts";
import type { Process } from "./reading/processes.ts";
import type { SelinuxFacts } from "./reading/selinux.ts";
import type { ServerFacts } from "./reading/server.ts";
import type { Listening } from "./reading/sockets.ts";
import type { Unit } from "./reading/units.ts";

export type Probed<T> = Result<T, NotChecked>;

export interface AgentFacts {
  readonly status: AgentStatus;
  /** Undefined if the agent serves no version yet. */
  readonly snapshot: Snapshot | undefined;
  readonly certificates: readonly AgentCertificate[];
  readonly members: MembersResponse;
  /** Undefined if this user cannot see the process. */
  readonly openFilesMax: number | undefined;
  readonly uid: number | undefined;
}

export interface Facts {
  readonly nowMs: number;
  readonly isRoot: boolean;
  readonly version: string;
  /** The running agent's options, or those that it would start with. */
  readonly options: AgentOptions;
  readonly host: HostFacts;
  readonly kernel: KernelFacts;
  /** Absent if SELinux is disabled. */
  readonly selinux?: SelinuxFacts | undefined;
  /** Absent if not probed, because this user is not root or the host has no redirect. */
  readonly gaps?: Probed<readonly Gap[]> | undefined;
  readonly processes: readonly Process[];
  readonly sockets: readonly Listening[];
  readonly callers: CallerFacts;
  /** Undefined if nothing listens on the admin socket. */
  readonly agent: Probed<AgentFacts> | undefined;
  /**
   * Processes that listen on the admin socket. This finds the agent even while it is unresponsive.
   */
  readonly agentPids: readonly number[];
  /** Undefined without systemd, or without any unit of ours. */
  readonly units: readonly Unit[] | undefined;
  /** Undefined if this host has not joined. */
  readonly files: Probed<HostFiles> | undefined;
  /** The given join token, without its secret. */
  readonly token: Pick<JoinToken, "host" | "expiresAtMs"> | undefined;
  /** Empty if no server address is known (no token, no state files). */
  readonly servers: readonly ServerFacts[];
  readonly names: NamesFacts;
  /** The gateways through which hosts of other networks are reached. */
  readonly gateways: readonly GatewayFacts[];
  readonly firewall: Probed<Firewall>;
  /** Paths of saved firewall configurations that contain the mesh's rules. */
  readonly savedRules: readonly string[];
  /**
   * The installed rules compared with the plan. Undefined if there is no plan yet; see `dryRun`.
   */
  readonly redirect: Probed<RedirectOutcome> | undefined;
  /**
   * The result of a dry run in an empty network namespace. Undefined if there is a real redirect to
   * inspect.
   */
  readonly dryRun: Probed<DryRunOutcome> | undefined;
}

/** The agent's own report, or undefined if it did not respond. */
export const agentOf = ({ agent }: Facts): AgentFacts | undefined =>
  agent?.ok === true ? agent.value : undefined;
export const filesOf = ({ files }: Facts): HostFiles | undefined =>
  files?.ok === true ? files.value : undefined;
/**
 * Whether the host has joined. Only root can read the state directory, which the package creates on
 * every machine. For other users, a host whose units are all disabled has probably not joined.
 */
export function hasJoined({ files, agent, units }: Facts): boolean {
  if (agent !== undefined || files?.ok === true) return true;
  if (files === undefined) return false;
  return files.error !== AS_ROOT || units?.some(({ enabled }) => enabled === "enabled") !== false;
}
