// Copies our benchmark programs to a public directory, because the mesh's users may be unable to
// read the checkout.
import { copyFileSync, existsSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { copyProgram, DIRECTORY } from "./hosts.ts";

/** The command for a program in programs/, which must import nothing from the project. */
export function program(name: string, ...args: readonly string[]): readonly string[] {
  const runtime = `${DIRECTORY}/bun`;
  if (!existsSync(runtime)) copyProgram(process.execPath, runtime);
  const script = `${DIRECTORY}/${name}.ts`;
  copyFileSync(fileURLToPath(new URL(`./programs/${name}.ts`, import.meta.url)), script);
  return [runtime, script, ...args];
}
