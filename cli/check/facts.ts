// All that the checks go by, read at one time (read-facts.ts). What could not be looked at says why; a check tells that instead
// of passing it over.
import type { AgentCertificate, AgentStatus } from "../../agent/api/session/admin.ts";
import type { MembersResponse } from "../../agent/api/session/gossip.ts";
import type { JoinToken } from "../../agent/api/session/session.ts";
import type { Result } from "../../agent/base/result.ts";
import type { Snapshot } from "../../agent/policy/snapshot.ts";
import type { NotChecked } from "../host/finding.ts";
import type { HostFiles } from "../host/state.ts";
import type { AgentOptions } from "../options/agent-options.ts";
import type { KernelGap, RedirectDryRun, RedirectOutcome } from "../options/programs.ts";
import type { CallerFacts } from "./reading/callers.ts";
import type { Firewall } from "./reading/firewall.ts";
import type { GatewayFacts } from "./reading/gateways.ts";
import type { HostFacts, KernelFacts } from "./reading/host.ts";
import type { NamesFacts } from "./reading/names.ts";
import type { Process } from "./reading/processes.ts";
import type { ServerFacts } from "./reading/server.ts";
import type { Listening } from "./reading/sockets.ts";
import type { Unit } from "./reading/units.ts";

export type Probed<T> = Result<T, NotChecked>;

export interface AgentFacts {
  readonly status: AgentStatus;
  /** Undefined: it serves nothing yet. */
  readonly snapshot: Snapshot | undefined;
  readonly certificates: readonly AgentCertificate[];
  readonly members: MembersResponse;
  /** Undefined: the kernel does not show this user the process. */
  readonly openFilesMax: number | undefined;
  readonly uid: number | undefined;
}

export interface Facts {
  readonly nowMs: number;
  readonly isRoot: boolean;
  readonly version: string;
  /** Those the agent runs with; if none runs, those it would. */
  readonly options: AgentOptions;
  readonly host: HostFacts;
  readonly kernel: KernelFacts;
  /** Absent: not probed, because this user is not root or the host has no redirect. */
  readonly gaps?: Probed<readonly KernelGap[]> | undefined;
  readonly processes: readonly Process[];
  readonly sockets: readonly Listening[];
  readonly callers: CallerFacts;
  /** Undefined: nothing listens on its admin socket. */
  readonly agent: Probed<AgentFacts> | undefined;
  /** Processes that listen there: the agent, also while it does not answer. */
  readonly agentPids: readonly number[];
  /** Undefined: no systemd here, or no units of ours. */
  readonly units: readonly Unit[] | undefined;
  /** Undefined: this host has not joined. */
  readonly files: Probed<HostFiles> | undefined;
  /** Of the join token that was given; its secret is not kept. */
  readonly token: Pick<JoinToken, "host" | "expiresAtMs"> | undefined;
  /** Empty: it is not known where a server is (no token, no files). */
  readonly servers: readonly ServerFacts[];
  readonly names: NamesFacts;
  /** By which hosts of other networks are called. */
  readonly gateways: readonly GatewayFacts[];
  readonly firewall: Probed<Firewall>;
  /** Compared with the plan; undefined: nothing is planned yet, see `trial`. */
  readonly redirect: Probed<RedirectOutcome> | undefined;
  /** How a redirect went in an empty network of its own; undefined: there is a real one to look at. */
  readonly dryRun: Probed<RedirectDryRun> | undefined;
}

/** The pool's and the agent's own words where it answers. */
export const agentOf = ({ agent }: Facts): AgentFacts | undefined =>
  agent?.ok === true ? agent.value : undefined;
export const filesOf = ({ files }: Facts): HostFiles | undefined =>
  files?.ok === true ? files.value : undefined;
/** Joined, as far as can be known: files that may not be read are a member's. */
export const hasJoined = ({ files, agent }: Facts): boolean =>
  files !== undefined || agent !== undefined;
