// Reads what a running agent has stored, for the checks before an upgrade (cli/upgrade-check/).

import { statSync } from "node:fs";
import type { CallRecord } from "#agent/api/messages/call-record.ts";
import type { AgentOptions } from "#agent/api/options/agent-options.ts";
import type { Log } from "#agent/base/log.ts";
import { readStoredSnapshot } from "#agent/control/config/stored-snapshot.ts";
import { AGENT_BUILD } from "#agent/control/state/options.ts";
import { readStoredCalls } from "#agent/control/supervisor/call-store.ts";
import { StateFiles } from "#agent/io/state-files.ts";
import { hostAddresses } from "#agent/os/host/host-facts.ts";
import { knownUidOf } from "#agent/os/host/host-users.ts";
import { listListening } from "#agent/os/host/listening.ts";
import { hostRunner } from "#agent/os/process/exec.ts";
import { systemTimers } from "#agent/os/sys/clock.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { type Bypass, listBypasses } from "#agent/redirect/guard/bypasses.ts";
import { portsOf } from "#agent/redirect/old-connections.ts";
import { withPortConflicts } from "#agent/redirect/port-conflicts.ts";

export async function readStoredState(
  { stateDir, redirect }: AgentOptions,
  log: Log,
): Promise<{
  readonly snapshot: Snapshot | undefined;
  readonly calls: CallRecord["groups"];
  readonly bypasses: readonly Bypass[];
}> {
  const files = new StateFiles(stateDir, { timers: systemTimers(), log });
  const config = { build: AGENT_BUILD, addresses: hostAddresses() };
  const stored = await readStoredSnapshot(config, { files, log });
  const sockets = await listListening(hostRunner());
  if (!sockets.ok) throw new Error(`cannot list the host's sockets: ${sockets.error}`);
  const host = { ...config, sockets: sockets.value, owners: { uidOf: knownUidOf } };
  // As in the agent, an app's port gets the address at which the app listens.
  const snapshot = stored && withPortConflicts(stored, { ...host, before: new Set() });
  const calls = (await readStoredCalls(files, Date.now()))?.groups ?? [];
  if (snapshot === undefined || redirect === "none") return { snapshot, calls, bypasses: [] };
  const guarded = {
    ports: portsOf(snapshot).restricted,
    portConflicts: snapshot.host.portConflicts,
  };
  // The agent's user owns its state directory.
  const bypasses = await listBypasses(guarded, statSync(stateDir).uid, hostRunner());
  if (!bypasses.ok) throw new Error(`cannot list the host's connections: ${bypasses.error}`);
  return { snapshot, calls, bypasses: bypasses.value };
}
