// The interface from the CLI to the agent, the server and the redirect. cli/main.ts wires them in,
// and each is loaded only when it runs. Other files of cli/ may import only their types.

import type { PluginTestReport, Sample } from "#agent/api/extensions/plugin-samples.ts";
import type { CallRecord } from "#agent/api/messages/call-record.ts";
import type { AgentOptions } from "#agent/api/options/agent-options.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { AttestationOptions } from "#agent/api/session/attestation.ts";
import type { Problem, Result } from "#agent/base/result.ts";
import type { ClientPath } from "#agent/contracts/hosts/firewall-probe.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import type { RedirectVerb } from "#agent/redirect/auto-revert.ts";
import type { Closures } from "#agent/redirect/closures.ts";
import type { RedirectOutcome } from "#agent/redirect/command.ts";
import type { DryRunOutcome } from "#agent/redirect/dry-run.ts";
import type { Bypass } from "#agent/redirect/guard/bypasses.ts";
import type { Gap } from "#agent/redirect/guard/capabilities.ts";
import type * as server from "#registry/main.ts";
import type { ServerOptions } from "#registry/main.ts";

type Server = typeof server;

type JoinOutcome = Result<
  { readonly host: string; readonly trustDomain: string },
  { readonly code?: string; readonly message: string; readonly hint: string }
>;

export interface StoredState {
  /** Its stored configuration, as this release compiles it. */
  readonly snapshot: Snapshot | undefined;
  /** The distinct calls that the agent has recorded. */
  readonly calls: CallRecord["groups"];
  /** The open connections that bypass a port's policy. */
  readonly bypasses?: readonly Bypass[];
}

export interface ApplyOptions {
  /** The host's network is not up yet, so its addresses may still change. */
  readonly isBoot?: boolean;
  /** The host undoes the change after this time, unless an operator confirms it. */
  readonly confirmWithinMs?: number | undefined;
}

/** These work on files, on any operating system. */
export interface OfflinePrograms {
  /** Runs the PolicyTests among the resources, and returns their failures. */
  testPolicies(documents: readonly ResourceDocument[], trustDomain: string): Promise<Problem[]>;
  /** Checks the documents' Lua scripts, and loads each in the sandbox. */
  checkScripts(documents: readonly ResourceDocument[]): Promise<readonly Problem[]>;
  /** Fetches the documents' modules, and runs their plug-ins in the sandbox. */
  testPlugins(
    documents: readonly ResourceDocument[],
    samples: readonly Sample[],
    pluginDir: string | undefined,
  ): Promise<Result<PluginTestReport, readonly Problem[]>>;
  createBackupKey(): Promise<{ readonly recipient: string; readonly identityText: string }>;
}

export interface Programs extends OfflinePrograms {
  /** Set by cli/client-main.ts, in which all members below reject. */
  readonly isClientOnly?: true;
  /** agent() and server() resolve when the program has stopped. */
  agent(options: AgentOptions): Promise<void>;
  server(options: ServerOptions): Promise<number>;
  /** Rejects when the server would not start with these options. */
  checkServer(options: ServerOptions): Promise<unknown>;
  /** Replaces the mesh secret, and resolves with its file. */
  rotateSecret(options: ServerOptions): Promise<string>;
  /** Moves the mesh's state from the embedded store to Consul. */
  migrate(options: ServerOptions): ReturnType<Server["migrateServer"]>;
  backups(): ReturnType<Server["openBackups"]>;
  ca(options: ServerOptions): ReturnType<Server["openCa"]>;
  /** `choice` is for group tokens and rules: see joinHost() and joinByAttestation(). */
  join(
    means: string | AttestationOptions,
    stateDir: string,
    choice?: {
      readonly name?: string | undefined;
      readonly previous?: string | undefined;
      readonly previousDir?: string;
    },
  ): Promise<JoinOutcome>;
  redirect(verb: RedirectVerb, options: AgentOptions, how?: ApplyOptions): Promise<RedirectOutcome>;
  /**
   * Streams names and addresses of this host's containers, one line per change. Resolves after the
   * first line.
   */
  containers(onLine: (line: string) => void): Promise<void>;
  /** Reads the agent's state directory, and writes nothing. */
  readStoredState(options: AgentOptions): Promise<StoredState>;
  /** For each path, whether the host's own firewall admits it. Works beside 0.1.0's rules. */
  probeFirewall(paths: readonly ClientPath[]): Promise<readonly boolean[]>;
  findClosures(snapshot: Snapshot, options: AgentOptions): Promise<Closures>;
  tryRedirect(options: AgentOptions): Promise<DryRunOutcome>;
  /** Needs CAP_NET_ADMIN. */
  kernelGaps(options: AgentOptions): Promise<readonly Gap[]>;
  /**
   * Why an agent with these options cannot run on this host, with the remedy. Undefined if there is
   * no known obstacle.
   */
  refuseHost(options: AgentOptions): Promise<string | undefined>;
}
