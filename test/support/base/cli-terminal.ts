// Runs the CLI in this process and captures its output.

import { safeText } from "#cli/base/safe-text.ts";
import type { Terminal } from "#cli/base/terminal.ts";
import { offlinePrograms } from "#cli/offline-programs.ts";
import type { Programs } from "#cli/options/programs.ts";
import { runCli } from "#cli/run.ts";

export interface CliResult {
  readonly exitCode: number;
  readonly out: string;
  readonly err: string;
}

const unexpected = (): Promise<never> => Promise.reject(new Error("not in this test"));
const NO_PROGRAMS: Programs = {
  ...offlinePrograms(async () => (await import("#agent/os/sys/thread-cpu.ts")).threadCpuMs),
  agent: unexpected,
  server: unexpected,
  checkServer: async (options) => (await import("#registry/main.ts")).loadServerConfig(options),
  rotateSecret: unexpected,
  migrate: unexpected,
  backups: async () => (await import("#registry/main.ts")).openBackups(),
  ca: async (options) => (await import("#registry/main.ts")).openCa(options),
  join: unexpected,
  redirect: unexpected,
  containers: unexpected,
  readStoredState: unexpected,
  probeFirewall: unexpected,
  findClosures: unexpected,
  tryRedirect: unexpected,
  kernelGaps: async () => [],
  refuseHost: unexpected,
};

export async function meshctl(
  args: readonly string[],
  {
    env = {},
    stdin = "",
    programs = {},
    isColour = false,
    user,
    confirm,
  }: {
    env?: Record<string, string>;
    stdin?: string;
    programs?: Partial<Programs>;
    isColour?: boolean;
    /** Simulates a terminal. */
    confirm?: Terminal["confirm"];
    /**
     * Simulates the user: runs at a prompt and instead of each sleep. `printed` is standard error
     * so far.
     */
    user?: { type(printed: string): Promise<string>; wait(printed: string): Promise<void> };
  } = {},
): Promise<CliResult> {
  const lines: Record<"out" | "err", string[]> = { out: [], err: [] };
  const terminal: Terminal = {
    out: (text) => void lines.out.push(safeText(text)),
    err: (text) => void lines.err.push(safeText(text)),
    isColour,
    // An agent that runs on the developer's machine must not receive the tests' commands.
    env: { IRONMESH_ADMIN_SOCKET: "/nonexistent/admin.sock", ...env },
    readStdin: () => Promise.resolve(stdin),
    readSecret: () => user?.type(lines.err.join("\n")) ?? Promise.resolve(stdin),
    ...(confirm && { confirm }),
    nowMs: () => Date.now(),
    sleep: (ms) =>
      user?.wait(lines.err.join("\n")) ?? new Promise((resolve) => setTimeout(resolve, ms)),
  };
  const exitCode = await runCli(args, terminal, { ...NO_PROGRAMS, ...programs });
  return { exitCode, out: lines.out.join("\n"), err: lines.err.join("\n") };
}
