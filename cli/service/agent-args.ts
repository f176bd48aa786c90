// Finds the options of the installed agent, for commands that must see the host as it does.
import { existsSync } from "node:fs";
import { AGENT_CONFIG } from "./unit-files.ts";

/** Returns `typed`, or arguments that read the installed agent's file if `typed` is empty. */
export const orInstalledConfig = (typed: readonly string[]): readonly string[] =>
  typed.length === 0 && existsSync(AGENT_CONFIG) ? ["--config", AGENT_CONFIG] : typed;
