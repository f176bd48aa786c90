// Reads the state of SELinux on this host: the mode, the policy module, labels and the agent's domain.
import { writeFileSync } from "node:fs";
import { readText } from "#agent/io/host-files.ts";
import { runProgram } from "#agent/io/program.ts";
import { type SelinuxMode, selinuxMode } from "#cli/host/selinux.ts";
import { AGENT_DOMAIN } from "#cli/service/unit-files.ts";

export interface SelinuxFacts {
  readonly mode: SelinuxMode;
  /** Undefined if the policy does not let this process check a context. */
  readonly hasModule: boolean | undefined;
  /** Files whose label differs from the policy's. Undefined if restorecon failed. */
  readonly mislabeled: readonly string[] | undefined;
  /** Undefined if no agent runs, or this user cannot see it. */
  readonly agentDomain: string | undefined;
}

/** The paths that systemd/selinux/ironmesh.cil labels. */
export const LABELED_PATHS = [
  "/usr/bin/meshctl",
  "/usr/libexec/ironmesh",
  "/etc/ironmesh",
  "/var/lib/ironmesh",
  "/var/log/ironmesh-agent",
  "/var/log/ironmesh-server",
] as const;

/** Resolves to undefined if SELinux is disabled. */
export async function readSelinux(
  agentPid: number | undefined,
  timeoutMs: number,
): Promise<SelinuxFacts | undefined> {
  const mode = selinuxMode();
  if (mode === undefined) return undefined;
  // restorecon may run in its own domain, which may write to a pipe but not to the runtime's socket.
  const dryRun = ["sh", "-c", 'list=$(restorecon -Rinv "$@" 2>&1) && echo "$list"', "sh"];
  const { code, stdout } = await runProgram([...dryRun, ...LABELED_PATHS], timeoutMs);
  const paths = [...stdout.matchAll(/^Would relabel (.+) from /gm)].map(([, path = ""]) => path);
  const context = agentPid === undefined ? undefined : readText(`/proc/${agentPid}/attr/current`);
  return {
    mode,
    hasModule: hasType(AGENT_DOMAIN),
    mislabeled: code === 0 ? paths : undefined,
    agentDomain: context?.split(":")[2],
  };
}

/** The kernel rejects a context that the loaded policy does not define (security_check_context(3)). */
function hasType(domain: string): boolean | undefined {
  try {
    writeFileSync("/sys/fs/selinux/context", `system_u:system_r:${domain}:s0`, { flag: "r+" });
    return true;
  } catch (error) {
    return (error as NodeJS.ErrnoException).code === "EINVAL" ? false : undefined;
  }
}
