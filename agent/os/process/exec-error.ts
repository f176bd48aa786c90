// Turns a failed firewall command into a one-sentence message for the operator, with the next step.

import { err, type Result } from "#agent/base/result.ts";
import { installCommand } from "#agent/io/distribution.ts";
import type { ExecResult } from "#agent/io/program.ts";

const PACKAGE: { readonly [program: string]: string } = {
  nft: "nftables",
  ipset: "ipset",
  ip: "iproute2",
  ss: "iproute2",
};

/** Callers branch on `code`. `message` is for the operator, and may be reworded at any time. */
export interface ExecError {
  readonly code: "not_installed" | "failed";
  readonly message: string;
  /** The program's own error output. */
  readonly stderr: string;
}

const NOT_FOUND_EXIT_CODE = 127;

export const execError = (argv: readonly string[], result: ExecResult): ExecError => ({
  code: result.code === NOT_FOUND_EXIT_CODE ? "not_installed" : "failed",
  message: describeFailure(argv, result),
  stderr: result.stderr,
});

export const describeKill = (program: string): string =>
  `${program} timed out or was killed: check this host's load and memory`;

export function describeFailure(argv: readonly string[], result: ExecResult): string {
  const program = argv[0] ?? "";
  if (result.isKilled) return describeKill(program);
  if (result.code === NOT_FOUND_EXIT_CODE) {
    return `the redirect needs the program ${program}, which is not here: ${installCommand([PACKAGE[program] ?? "iptables"])}`;
  }
  const output = (result.stderr.trim() || result.stdout.trim())
    .replace(/\s*\n\s*/g, "; ")
    .slice(0, 600);
  if (output.includes("_tables_names")) {
    return `${program}: legacy iptables can be read by root only: run this command with sudo, or redirect by nft (${output})`;
  }
  if (
    /permission denied|operation not permitted|must be root|you need to be root|open socket to ipset/i.test(
      output,
    )
  ) {
    return `${program} was refused by the kernel: changing redirect rules needs root or CAP_NET_ADMIN and CAP_NET_RAW; run this command with sudo (${output})`;
  }
  return `${argv.join(" ")} failed (exit ${result.code}): ${output}`;
}

/** Drops the code, for callers that only print the error. */
export const withMessage = <T>(result: Result<T, ExecError>): Result<T, string> =>
  result.ok ? result : err(result.error.message);
