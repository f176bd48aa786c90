// Installs the config server as a systemd service. Idempotent: a second run changes only missing or
// different parts.
import { existsSync, readFileSync } from "node:fs";
import { basename } from "node:path";
import type { ConsulAccess } from "#agent/io/consul/access.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import { requireServiceAccess } from "./consul-files.ts";
import { installExecutable, installFile, refuseSelfInstall, writeMissing } from "./install.ts";
import { isRoot, isSystemdHost, run, runOrFail } from "./system.ts";
import {
  SERVER_CONFIG,
  SERVER_FILES,
  SERVER_SYSUSERS,
  SERVER_TMPFILES,
  SERVER_UNIT,
} from "./unit-files.ts";

const AGAIN = "fix the cause, then run the same command again";
const CONFIG_HEAD = `# Options of the config server, one a line, as \`meshctl server --help\` lists them but without the dashes.
# Check with \`meshctl server --check-config ${SERVER_CONFIG}\`; then \`systemctl restart ${SERVER_UNIT}\`.
`;

/**
 * Returns the URL at which hosts reach the server. `lines` are the lines of its options file.
 * The service must be able to read the files of `consul`.
 */
export function installServer(lines: readonly string[], consul: ConsulAccess | undefined): string {
  prepareServer(lines, consul);
  if (!existsSync(SERVER_CONFIG)) replaceServerConfig(lines);
  runOrFail(AGAIN, "systemctl", "daemon-reload");
  runOrFail(AGAIN, "systemctl", "enable", "--quiet", SERVER_UNIT);
  start();
  return run("systemctl", "show", "--property=StatusText", "--value", SERVER_UNIT).out;
}

/** Installs the executable, the unit, the user and the state directory. */
export function prepareServer(lines: readonly string[], consul: ConsulAccess | undefined): void {
  preflight(lines);
  installExecutable();
  writeMissing(SERVER_FILES);
  runOrFail(AGAIN, "systemd-sysusers", basename(SERVER_SYSUSERS));
  if (consul !== undefined) requireServiceAccess(consul);
  runOrFail(AGAIN, "systemd-tmpfiles", "--create", basename(SERVER_TMPFILES));
}

export function replaceServerConfig(lines: readonly string[]): void {
  installFile(SERVER_CONFIG, configText(lines));
}

const configText = (lines: readonly string[]): string =>
  `${CONFIG_HEAD}${lines.map((line) => `${line}\n`).join("")}`;

function preflight(lines: readonly string[]): void {
  if (!isSystemdHost() || !isRoot())
    throw new CommandFailure(
      isRoot() ? "this machine has no systemd" : "only root can install a service",
      isRoot()
        ? "run `meshctl server` with this machine's service manager"
        : "sudo meshctl server install",
    );
  refuseSelfInstall("run `meshctl server` yourself");
  const isOther =
    existsSync(SERVER_CONFIG) && readFileSync(SERVER_CONFIG, "utf8") !== configText(lines);
  if (lines.length > 0 && isOther)
    throw new CommandFailure(
      `${SERVER_CONFIG} already exists with different options`,
      `write the options there, then \`meshctl server install\` without any`,
    );
}

function start(): void {
  const { code, stderr } = run("systemctl", "restart", SERVER_UNIT);
  if (code === 0) return;
  const log = run("journalctl", "-u", SERVER_UNIT, "-n", "20", "-o", "cat").out.split("\n");
  const reason = log.findLast((line) => line.startsWith("error:")) ?? stderr;
  throw new CommandFailure(
    `${SERVER_UNIT} does not start: ${reason}`,
    `\`journalctl -u ${SERVER_UNIT} -n 50\` has the details; systemd retries unless the exit code is 2`,
  );
}
