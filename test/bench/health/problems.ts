// Reads the mesh's own report of its health, as an operator's script would.
import type { Mesh } from "./mesh.ts";

export interface Problem {
  readonly severity: string;
  readonly code: string;
  readonly place: string;
  readonly message: string;
}

export async function readProblems(mesh: Mesh): Promise<readonly Problem[]> {
  const { stdout, stderr } = await mesh.meshctl("status -o json");
  if (stdout === "") throw new Error(`meshctl status failed: ${stderr}`);
  // This warning is true and permanent: Nomad listens on a host of a WorkloadGroup.
  return JSON.parse(stdout).problems.filter(({ code }: Problem) => code !== "undeclared_listeners");
}

/** Waits until the problems of the start or of an earlier case end. Returns those that remain. */
export async function untilNoProblems(mesh: Mesh): Promise<readonly Problem[]> {
  const untilMs = Date.now() + 90_000;
  for (;;) {
    const problems = await readProblems(mesh);
    if (problems.length === 0 || Date.now() > untilMs) return problems;
    await Bun.sleep(3_000);
  }
}
