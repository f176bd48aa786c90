// The systemd files of the agent and the config server, embedded as text, so that the executable
// alone can install them. systemd/ is the only source; the packages and the Ansible roles have the
// same files. The bundler imports each file as text, which the type checker does not support; hence
// the expected errors.

import { SYSCTL_FILE } from "#agent/io/host-files.ts";
// @ts-expect-error text, not module
import agentUnit from "#systemd/ironmesh-agent.service" with { type: "text" };
// @ts-expect-error text, not module
import agentSysctl from "#systemd/ironmesh-agent.sysctl.conf" with { type: "text" };
// @ts-expect-error text, not module
import agentSysusers from "#systemd/ironmesh-agent.sysusers.conf" with { type: "text" };
// @ts-expect-error text, not module
import agentTmpfiles from "#systemd/ironmesh-agent.tmpfiles.conf" with { type: "text" };
// @ts-expect-error text, not module
import containersUnit from "#systemd/ironmesh-containers@.service" with { type: "text" };
// @ts-expect-error text, not module
import containersSocket from "#systemd/ironmesh-containers.socket" with { type: "text" };
// @ts-expect-error text, not module
import joinUnit from "#systemd/ironmesh-join.service" with { type: "text" };
// @ts-expect-error text, not module
import joinTimer from "#systemd/ironmesh-join.timer" with { type: "text" };
// @ts-expect-error text, not module
import redirectUnit from "#systemd/ironmesh-redirect.service" with { type: "text" };
// @ts-expect-error text, not module
import resolvedOptions from "#systemd/ironmesh-resolved.conf" with { type: "text" };
// @ts-expect-error text, not module
import savedPath from "#systemd/ironmesh-saved-firewall.path" with { type: "text" };
// @ts-expect-error text, not module
import savedUnit from "#systemd/ironmesh-saved-firewall.service" with { type: "text" };
// @ts-expect-error text, not module
import serverUnit from "#systemd/ironmesh-server.service" with { type: "text" };
// @ts-expect-error text, not module
import serverSysusers from "#systemd/ironmesh-server.sysusers.conf" with { type: "text" };
// @ts-expect-error text, not module
import serverTmpfiles from "#systemd/ironmesh-server.tmpfiles.conf" with { type: "text" };
// @ts-expect-error text, not module
import undoPath from "#systemd/ironmesh-undo.path" with { type: "text" };
// @ts-expect-error text, not module
import undoUnit from "#systemd/ironmesh-undo.service" with { type: "text" };

export const EXECUTABLE = "/usr/local/bin/meshctl";
export const AGENT_CONFIG = "/etc/ironmesh/agent.conf";
export const AGENT_ENVIRONMENT = "/etc/ironmesh/agent.env";
/** While this file exists, a package does not start its build (systemd/packages/on-host.sh). */
export const HOLD_FILE = "/etc/ironmesh/hold-upgrades";
export const AGENT_UNIT = "ironmesh-agent.service";
export const REDIRECT_UNIT = "ironmesh-redirect.service";
/** Reports container names to the agent. */
export const CONTAINERS_UNIT = "ironmesh-containers.socket";
/** Joins at boot with the token in JOIN_TOKEN_FILE. */
export const JOIN_UNIT = "ironmesh-join.service";
/** Makes that unit join by a rule instead. */
export const JOIN_DROP_IN = `/etc/systemd/system/${JOIN_UNIT}.d/attestation.conf`;
export const JOIN_TOKEN_FILE = "/etc/ironmesh/join-token";
/** Keeps `--accept-gap` for that unit. The previous release would reject it in AGENT_CONFIG. */
export const ACCEPTED_GAPS_FILE = "/etc/ironmesh/accepted-gaps";
/** The auto-revert trigger and its watchdog. */
export const UNDO_UNITS = ["ironmesh-undo.path", "ironmesh-undo.service"] as const;
export const SAVED_FIREWALL_UNIT = "ironmesh-saved-firewall.path";
/** The files and directories from which distributions load a firewall. */
export const SAVED_FIREWALLS: readonly string[] = savedPath.match(/(?<=^PathChanged=).*/gm);
export const SERVER_CONFIG = "/etc/ironmesh/server.conf";
export const SERVER_UNIT = "ironmesh-server.service";
/** If this file exists, the executable must stay after the agent has left. */
export const SERVER_UNIT_FILE = `/etc/systemd/system/${SERVER_UNIT}`;
export const SERVER_USER = "ironmesh-server";
export const SERVER_SYSUSERS = "/etc/sysusers.d/ironmesh-server.conf";
export const SERVER_TMPFILES = "/etc/tmpfiles.d/ironmesh-server.conf";
export const AGENT_USER = "ironmesh";
export const SYSUSERS = "/etc/sysusers.d/ironmesh-agent.conf";
export const RESOLVED_OPTIONS = "/etc/systemd/resolved.conf.d/ironmesh.conf";
export const TMPFILES = "/etc/tmpfiles.d/ironmesh-agent.conf";

export interface UnitFile {
  readonly path: string;
  /** Its name in systemd/. */
  readonly source: string;
  readonly text: string;
}

function unitFile(source: string, text: string): UnitFile {
  return { path: `/etc/systemd/system/${source}`, source, text };
}

export const JOIN_FILES: readonly UnitFile[] = [
  unitFile(JOIN_UNIT, joinUnit),
  unitFile("ironmesh-join.timer", joinTimer),
];

export const AGENT_FILES: readonly UnitFile[] = [
  unitFile(AGENT_UNIT, agentUnit),
  unitFile(REDIRECT_UNIT, redirectUnit),
  unitFile(CONTAINERS_UNIT, containersSocket),
  unitFile("ironmesh-containers@.service", containersUnit),
  ...JOIN_FILES,
  unitFile(UNDO_UNITS[0], undoPath),
  unitFile(UNDO_UNITS[1], undoUnit),
  unitFile(SAVED_FIREWALL_UNIT, savedPath),
  unitFile("ironmesh-saved-firewall.service", savedUnit),
  { path: SYSUSERS, source: "ironmesh-agent.sysusers.conf", text: agentSysusers },
  { path: SYSCTL_FILE, source: "ironmesh-agent.sysctl.conf", text: agentSysctl },
  { path: TMPFILES, source: "ironmesh-agent.tmpfiles.conf", text: agentTmpfiles },
  { path: RESOLVED_OPTIONS, source: "ironmesh-resolved.conf", text: resolvedOptions },
];

export const SERVER_FILES: readonly UnitFile[] = [
  { path: SERVER_UNIT_FILE, source: SERVER_UNIT, text: serverUnit },
  { path: SERVER_SYSUSERS, source: "ironmesh-server.sysusers.conf", text: serverSysusers },
  { path: SERVER_TMPFILES, source: "ironmesh-server.tmpfiles.conf", text: serverTmpfiles },
];

/**
 * The package's path for a file that `join` would write. A copy under /etc would shadow it and its
 * later versions.
 */
export const packagedPath = (path: string): string => path.replace("/etc/", "/usr/lib/");

/** A package's script that starts the pinned build (systemd/packages/launcher.sh). */
export const LAUNCHER = "/usr/libexec/ironmesh/meshctl";

/**
 * Only units that run as the agent's user use the pinned build, because that user can write the
 * pin.
 */
const withLauncher = ({ text }: UnitFile): string =>
  text.includes(`\nUser=${AGENT_USER}\n`)
    ? text.replace(`ExecStart=${EXECUTABLE} `, `ExecStart=${LAUNCHER} `)
    : text;

/** A package's copy of systemd/selinux/ironmesh.cil. */
export const SELINUX_MODULE = "/usr/share/selinux/packages/ironmesh.cil";
export const AGENT_DOMAIN = "ironmesh_agent_t";

/**
 * Selects the SELinux domain by the unit's user, because the agent and the server are one
 * executable. systemd ignores the setting on a host without SELinux.
 */
const withDomain = (text: string): string =>
  text.replace(/^User=(.*)\n/m, (line, user) => {
    const domain = user === SERVER_USER ? "ironmesh_server_t" : AGENT_DOMAIN;
    return `${line}SELinuxContext=-system_u:system_r:${domain}:s0\n`;
  });

/**
 * The files that a package installs besides /usr/bin/meshctl. Host-wide settings are left to
 * `join`.
 */
export const PACKAGED_FILES: readonly UnitFile[] = [...AGENT_FILES, ...SERVER_FILES]
  .filter(({ path }) => path !== SYSCTL_FILE && path !== RESOLVED_OPTIONS)
  .map((file) => ({
    ...file,
    path: packagedPath(file.path),
    text: withDomain(withLauncher(file)).replaceAll("/usr/local/bin", "/usr/bin"),
  }));

/** The text of JOIN_DROP_IN. `args` follow `meshctl join --wait`. */
export function joinDropInText(executable: string, args: readonly string[]): string {
  // systemd.service(5), "Command lines": JSON's escapes are valid, and % and $ are doubled.
  const quoted = args.map((arg) => JSON.stringify(arg).replace(/[%$]/g, "$&$&"));
  return `# Written by \`meshctl join --at-boot --server\`.
[Service]
ExecStart=
ExecStart=${executable} join --wait ${quoted.join(" ")}
# Allows the TPM, and no other device.
PrivateDevices=no
DevicePolicy=closed
DeviceAllow=/dev/tpmrm0 rw
`;
}

/** Only comments, so that every default is the agent's own. */
export const AGENT_CONFIG_TEXT = `# Options of this host's agent, one a line, as \`meshctl agent --help\` lists them but without the dashes:
#   access-log errors
# Check with \`meshctl agent --check-config ${AGENT_CONFIG}\`; then \`systemctl reload ${AGENT_UNIT}\`.
`;
