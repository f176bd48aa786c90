// Checks the options of a successor, which reads the file of options anew, against the running
// process. Both processes do so: 0.1.0 checks nothing, and a predecessor cannot parse the options of
// a later release. An option that is not named here takes effect in the successor like at any start.

import type { AgentOptions } from "#agent/api/options/agent-options.ts";
import { RESTART_REQUIRED } from "#agent/api/session/admin.ts";
import { messageOf } from "#agent/base/errors.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { DNS_PORT } from "#agent/control/state/options.ts";
import type { NamedDescriptor } from "#agent/os/process/sd-notify.ts";
import { boundAddress, boundPath, moveListener } from "#agent/os/tcp/listening-socket.ts";

interface Running {
  readonly sockets: readonly NamedDescriptor[];
  /** Undefined for 0.1.0, which does not pass it. */
  readonly stateDir: string | undefined;
}

/**
 * Returns the sockets for a process with the `wanted` options, or the reason why it cannot take
 * over. The caller owns a socket that was not among the running process's.
 */
export function socketsFor(
  wanted: AgentOptions,
  running: Running,
): Result<readonly NamedDescriptor[], string> {
  const fixed = findFixedOption(wanted, running);
  if (fixed !== undefined)
    return err(
      `${RESTART_REQUIRED}: a reload cannot change ${fixed}; run \`systemctl restart ironmesh-agent\`, or undo the change`,
    );
  const { address, port } = wanted.metricsListener;
  try {
    return ok(
      running.sockets.map(({ name, fd }) => ({
        name,
        fd: name === "metrics" ? moveListener(fd, address, port) : fd,
      })),
    );
  } catch (cause) {
    return err(`--metrics: ${messageOf(cause)}`);
  }
}

function findFixedOption(wanted: AgentOptions, { sockets, stateDir }: Running): string | undefined {
  // It holds the pinned build, and the pipe of the guard's owner process.
  if (stateDir !== undefined && stateDir !== wanted.stateDir) return "--state-dir";
  // The sockets of old processes and the file of UDP flows are next to it.
  const admin = sockets.find(({ name }) => name === "admin");
  if (admin !== undefined && boundPath(admin.fd) !== wanted.adminSocket) return "--admin-socket";
  // The successor would shut the DNS sockets down, which its predecessor needs if the start fails.
  if (wanted.dns && wanted.redirect !== "none") return undefined;
  if (!sockets.some(({ fd }) => boundAddress(fd)?.port === DNS_PORT)) return undefined;
  return wanted.dns ? "--redirect to none" : "--no-dns";
}
