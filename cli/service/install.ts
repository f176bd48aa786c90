// Installs this host's agent as a systemd service (executable, units, user and state directory),
// and starts it. Every step is idempotent.
import { existsSync, realpathSync, rmSync, statSync } from "node:fs";
import { basename } from "node:path";
import { copyAtomicSync, createParent, writeAtomicSync } from "#agent/io/atomic-file.ts";
import { SYSCTL_FILE } from "#agent/io/host-files.ts";
import { OWN_FILE, programForm } from "#agent/io/own-command.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import { selinuxMode } from "#cli/host/selinux.ts";
import { isPackaged, isPackagedFile } from "./packaged.ts";
import { isRoot, isSystemdHost, restartResolved, runOrFail, usesNssResolve } from "./system.ts";
import {
  ACCEPTED_GAPS_FILE,
  AGENT_CONFIG,
  AGENT_CONFIG_TEXT,
  AGENT_FILES,
  AGENT_UNIT,
  AGENT_USER,
  CONTAINERS_UNIT,
  EXECUTABLE,
  JOIN_DROP_IN,
  JOIN_FILES,
  JOIN_TOKEN_FILE,
  JOIN_UNIT,
  joinDropInText,
  REDIRECT_UNIT,
  RESOLVED_OPTIONS,
  SYSUSERS,
  TMPFILES,
  type UnitFile,
} from "./unit-files.ts";

const SEE_JOURNAL = `\`journalctl -u ${AGENT_UNIT} -n 50\` says why`;
const AGAIN = "fix the cause, then join with the same token: it was not used";
const START = `fix the cause, then run: systemctl enable --now ${REDIRECT_UNIT} ${AGENT_UNIT}; the host has joined, and needs no new token`;

const DENO_PATHS = ["/usr/local/bin/deno", "/usr/bin/deno"];

/** Root runs it, and the units' ProtectHome= and PrivateTmp= must not hide it. */
function hasSystemDeno(): boolean {
  const path = DENO_PATHS.find((candidate) => existsSync(candidate));
  if (path === undefined) return false;
  return statSync(path).uid === 0 && !/^\/(home|root|tmp)\//.test(realpathSync(path));
}

/**
 * Throws if this program cannot install itself as a service. The sources cannot be
 * copied, and only the packages have the SELinux module.
 */
export function refuseSelfInstall(instead: string): void {
  if (selinuxMode() === "enforcing" && !isPackaged())
    throw new CommandFailure(
      "SELinux is enforcing, and only the Ironmesh packages have the policy module",
      "install the .rpm or the .deb, then run the same command with /usr/bin/meshctl",
    );
  if (programForm() === "script" && !isPackaged() && !hasSystemDeno())
    throw new CommandFailure(
      "the services need Deno in /usr/local/bin or /usr/bin, owned by root and outside home directories",
      `as root, run: install -m 755 YOUR_DENO ${DENO_PATHS[0]}`,
    );
  if (programForm() !== "sources") return;
  throw new CommandFailure(
    "only the built executable can install itself as a service",
    `build it (\`npm run build\`), or ${instead}`,
  );
}

/**
 * Does everything that can fail before the token is used. Nothing that it installs runs until the
 * host has joined.
 */
export function installService(): void {
  installExecutable();
  const usesResolved = usesNssResolve();
  const files = AGENT_FILES.filter(({ path }) => usesResolved || path !== RESOLVED_OPTIONS);
  const isResolvedNew = usesResolved && !existsSync(RESOLVED_OPTIONS);
  writeMissing(files);
  if (!existsSync(AGENT_CONFIG)) installFile(AGENT_CONFIG, AGENT_CONFIG_TEXT);
  if (isResolvedNew) restartResolved();
  runOrFail(AGAIN, "systemd-sysusers", basename(SYSUSERS));
  runOrFail(AGAIN, "systemd-tmpfiles", "--create", basename(TMPFILES));
  runOrFail(AGAIN, "/lib/systemd/systemd-sysctl", SYSCTL_FILE);
  runOrFail(AGAIN, "systemctl", "daemon-reload");
}

/**
 * Enables the unit that joins at boot, and starts it if systemd is running. Also works in an
 * image's chroot. Does not wait for the unit, because cloud-init calls this from its own unit
 * during boot. With `args`, the unit passes those to `meshctl join` instead of its token file.
 */
export function installJoinUnit(acceptedGaps: readonly string[], args?: readonly string[]): void {
  refuseSelfInstall("run `meshctl join --wait` from a unit of your own");
  if (!isRoot())
    throw new CommandFailure("only root can install units", "sudo meshctl join --at-boot");
  const again = "correct that, then run `meshctl join --at-boot` again";
  installExecutable();
  writeMissing(JOIN_FILES);
  createParent(JOIN_TOKEN_FILE);
  if (acceptedGaps.length > 0) installFile(ACCEPTED_GAPS_FILE, `${acceptedGaps.join("\n")}\n`);
  const isChanged = args !== undefined || existsSync(JOIN_DROP_IN);
  const executable = isPackaged() ? "/usr/bin/meshctl" : EXECUTABLE;
  if (args === undefined) rmSync(JOIN_DROP_IN, { force: true });
  else installFile(JOIN_DROP_IN, joinDropInText(executable, args));
  runOrFail(again, "systemctl", "enable", "--quiet", JOIN_UNIT); // also reloads the units
  // A running unit may still wait with its former options.
  const verb = isChanged ? "restart" : "start";
  if (isSystemdHost()) runOrFail(again, "systemctl", verb, "--no-block", JOIN_UNIT);
}

/** Requires a joined state directory. Returns when the agent reports that it is ready. */
export function startService(stateDir: string): void {
  // Does not follow symlinks: the agent's user can write to this directory, and could point root to
  // other files.
  runOrFail(START, "chown", "-hR", `${AGENT_USER}:${AGENT_USER}`, stateDir);
  runOrFail(START, "systemctl", "enable", "--quiet", REDIRECT_UNIT, AGENT_UNIT);
  runOrFail(START, "systemctl", "enable", "--quiet", "--now", CONTAINERS_UNIT);
  runOrFail(SEE_JOURNAL, "systemctl", "restart", AGENT_UNIT);
}

/** Skips files that a package provides, so that they are not shadowed. */
export function writeMissing(files: readonly UnitFile[]): void {
  for (const { path, text } of files) if (!isPackagedFile(path)) installFile(path, text);
}

/**
 * Installs by atomic rename, so a running executable retains its file and no partial file is ever
 * visible.
 */
export function installExecutable(): void {
  if (isPackaged()) return;
  if (existsSync(EXECUTABLE) && realpathSync(EXECUTABLE) === realpathSync(OWN_FILE)) return;
  createParent(EXECUTABLE);
  copyAtomicSync(OWN_FILE, EXECUTABLE, 0o755);
}

export function installFile(path: string, text: string): void {
  createParent(path);
  writeAtomicSync(path, text, { mode: 0o644 });
}
