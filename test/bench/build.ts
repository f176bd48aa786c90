// Builds the script for the case `deno`.

export function buildForDeno(): void {
  const { success, stderr } = Bun.spawnSync([process.execPath, "build.ts", "--runtime", "deno"]);
  if (!success) throw new Error(`no script for Deno: ${stderr}`);
}
