// Installs the check's helper programs (parts/) in the demo's run directory, because the hosts' users may be unable to read the checkout.
import { writeFileSync } from "node:fs";
import { SCRIPT_ENVIRONMENT } from "#cli/demo/lab/executable.ts";
import { EXECUTABLE_IN_HOST } from "#cli/demo/lab/lab.ts";
import { APPS } from "#cli/demo/lab/run-directory.ts";
import type { HelperName } from "./parts/main.ts";

const BUNDLE = `${APPS}/check-helpers.js`;

/** Bundles the helpers into one script. The run directory must exist. */
export async function installHelpers(): Promise<void> {
  const entrypoints = [`${import.meta.dir}/parts/main.ts`];
  const [bundle] = (await Bun.build({ entrypoints, target: "bun" })).outputs;
  if (bundle === undefined) throw new Error("failed to bundle the check's helper programs");
  writeFileSync(BUNDLE, await bundle.text(), { mode: 0o644 });
}

/** The command that runs a helper inside a host. */
export const helperCommand = (name: HelperName, input: unknown): readonly string[] => [
  "env",
  ...Object.entries(SCRIPT_ENVIRONMENT).map(([key, value]) => `${key}=${value}`),
  EXECUTABLE_IN_HOST,
  BUNDLE,
  name,
  JSON.stringify(input),
];
