// Implements `meshctl join --wait`, the unattended join that ironmesh-join.service runs at each
// boot and then once a minute (docs/design/trust.md).
//
//   member, or no verdict ----------------------------------------------> exit 0
//   removed_by_operator ------------------------------------------------> exit 1
//   never joined, removed or a clone -> wait for the token file --> join --> install the keys, start the agent, exit 0
//                                            ^--- temporary failure -----+--> permanent failure: exit 1
//
// The join runs in a staging directory next to the state directory. A running agent continues to
// serve meanwhile, and root follows no symlink that the agent's user has planted.

import { randomInt } from "node:crypto";
import { existsSync, mkdirSync, renameSync, rmSync, statSync } from "node:fs";
import { join, resolve } from "node:path";
import type { AttestationOptions } from "#agent/api/session/attestation.ts";
import { parseJoinToken } from "#agent/api/session/join-token.ts";
import { Backoff } from "#agent/base/backoff.ts";
import { SeededRandom } from "#agent/base/clock.ts";
import { createParent } from "#agent/io/atomic-file.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import { readSecret } from "#cli/base/secret.ts";
import { AdminClient } from "#cli/client/admin-client.ts";
import type { CommandContext } from "#cli/client/command-context.ts";
import { startService } from "./install.ts";
import { readMembership } from "./membership.ts";
import { run, runOrFail } from "./system.ts";
import { AGENT_UNIT, CONTAINERS_UNIT, REDIRECT_UNIT } from "./unit-files.ts";

export interface FirstBoot {
  /** The path of a token's file, or the options of a join by a rule. */
  readonly source: string | AttestationOptions;
  readonly stateDir: string;
  readonly name: string | undefined;
  /** Installs the agent's service. Undefined if the caller runs the agent itself. */
  readonly prepare: (() => Promise<void>) | undefined;
}

const FILE_POLL_MS = 1_000;
const RETRY = { baseMs: 1_000, maxMs: 30_000 };
/** Errors that a retry with the same token can overcome. */
const TEMPORARY = ["unreachable", "wrong_clock", "group_full", "name_taken", "not_attested"];
/** The files that a join produces. `host.json` comes last, because it marks the host as joined. */
const JOIN_RESULT = ["identities", "trust.json", "host.json"];
const AGAIN = "correct that; the next run resumes here";

/**
 * The staging directories: for a join in progress, and for a finished join that is not yet
 * installed.
 */
export const stagingOf = (stateDir: string): readonly [joining: string, joined: string] => [
  `${resolve(stateDir)}.joining`,
  `${resolve(stateDir)}.joined`,
];

/**
 * Resolves when the host is a member, however long that takes. Throws a CommandFailure if only an
 * operator can help.
 */
export async function joinWhenReady(cli: CommandContext, boot: FirstBoot): Promise<void> {
  const [joining, joined] = stagingOf(boot.stateDir);
  const hasResult = existsSync(joined) || existsSync(join(joining, "host.json"));
  if (!hasResult && !(await joinIfNeeded(cli, boot))) return;
  if (!existsSync(joined)) renameSync(joining, joined);
  installResult(joined, boot);
}

/** Resolves to false if no join is needed. */
async function joinIfNeeded(cli: CommandContext, boot: FirstBoot): Promise<boolean> {
  const { terminal, programs } = cli;
  const [joining] = stagingOf(boot.stateDir);
  const backoff = new Backoff(RETRY, new SeededRandom(randomInt(2 ** 31)));
  let [lastReason, isPrepared] = ["", false];
  const pause = (reason: string, ms: number): Promise<void> => {
    if (reason !== lastReason) terminal.err(reason);
    lastReason = reason;
    return terminal.sleep(ms);
  };
  for (;;) {
    // Checked again before each attempt, because an operator may have joined this host by hand.
    const need = await needOf(boot);
    if (need === undefined) return false;
    const { source, name, stateDir: previousDir } = boot;
    const token = typeof source === "string" ? await readToken(cli, source) : undefined;
    if (token?.isReady === false) {
      await pause(`${need.reason}; waiting for a token: ${token.text}`, need.pollMs);
      continue;
    }
    if (!isPrepared) await boot.prepare?.();
    isPrepared = true;
    const done = await programs.join(token?.text ?? source, joining, {
      name,
      previous: need.host,
      previousDir,
    });
    if (done.ok) {
      terminal.out(
        `${need.reason}; now it has joined ${done.value.trustDomain} as ${done.value.host}`,
      );
      return true;
    }
    const { code = "", message, hint } = done.error;
    if (!TEMPORARY.includes(code)) throw new CommandFailure(message, hint || undefined);
    await pause(`cannot join yet, retrying: ${message}`, backoff.nextMs());
  }
}

interface Need {
  readonly reason: string;
  /** The name that this machine had before. */
  readonly host?: string;
  /** Poll interval for the token file. Each poll by a former member costs the server a request. */
  readonly pollMs: number;
}

/** Resolves to undefined if this host needs no join, or that cannot be determined. */
async function needOf({ stateDir, prepare }: FirstBoot): Promise<Need | undefined> {
  if (prepare !== undefined && (await isAgentConnected())) return undefined;
  const membership = await readMembership(stateDir);
  switch (membership.is) {
    case "member":
    case "unknown":
      return undefined;
    case "never_joined":
      return { reason: "this host was in no mesh", pollMs: FILE_POLL_MS };
    case "removed": {
      if (prepare !== undefined && isAgentKeptStopped()) return undefined; // A join would start it.
      const { host, reason } = membership;
      return { reason: `the server refused ${host} (${reason})`, host, pollMs: RETRY.maxMs };
    }
    case "removed_by_operator":
      throw new CommandFailure(
        `an operator removed ${membership.host}, so it does not join again by itself`,
        "`meshctl join` with a token or with --server joins it again; `meshctl host leave` ends these checks",
      );
  }
}

/**
 * True if an admin has stopped the agent. After `meshctl host leave` it is inactive too, but then none
 * of the units is enabled.
 */
const isAgentKeptStopped = (): boolean =>
  run("systemctl", "is-active", AGENT_UNIT).out === "inactive" &&
  [AGENT_UNIT, REDIRECT_UNIT, CONTAINERS_UNIT].some(
    (unit) => run("systemctl", "is-enabled", unit).out === "enabled",
  );

/** Saves the servers one request per minute from every healthy host. */
const isAgentConnected = (): Promise<boolean> =>
  new AdminClient().status().then(
    ({ server, snapshotFrom, warnings = [] }) =>
      server.isConnected && snapshotFrom === "server" && warnings.length === 0,
    () => false, // No agent runs.
  );

/**
 * `text` is the token, or the reason why there is none yet. An empty or half-written file is read
 * again later.
 */
async function readToken(
  { terminal }: CommandContext,
  file: string,
): Promise<{ readonly isReady: boolean; readonly text: string }> {
  const stats = statSync(file, { throwIfNoEntry: false });
  if (stats === undefined) return { isReady: false, text: `${file} does not exist` };
  if (stats.size === 0) return { isReady: false, text: `${file} is empty` };
  // The token names the server and the CA that this host will trust.
  if (!stats.isFile() || (stats.uid !== 0 && stats.uid !== process.getuid?.()))
    throw new CommandFailure(`${file} is not a regular file owned by root`, `chown root ${file}`);
  const text = await readSecret(terminal, "join token", file);
  const parsed = parseJoinToken(text);
  return parsed.ok ? { isReady: true, text } : { isReady: false, text: `${file}: ${parsed.error}` };
}

/** Idempotent, so it can be repeated after a crash at any point. */
function installResult(joined: string, { stateDir, prepare }: FirstBoot): void {
  if (prepare !== undefined) runOrFail(AGAIN, "systemctl", "stop", AGENT_UNIT);
  createParent(stateDir);
  mkdirSync(stateDir, { recursive: true, mode: 0o700 });
  for (const name of JOIN_RESULT.filter((one) => existsSync(join(joined, one)))) {
    // coreutils follow no symlink here, and can move across file systems.
    if (name === "identities") runOrFail(AGAIN, "rm", "-rf", "--", join(stateDir, name));
    runOrFail(AGAIN, "mv", "-fT", "--", join(joined, name), join(stateDir, name));
  }
  runOrFail(AGAIN, "sync", "--", stateDir, joined);
  if (prepare !== undefined) startService(stateDir);
  rmSync(joined, { recursive: true });
}
