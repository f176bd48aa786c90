// The code of a plug-in as a resource states it, in one form for all three kinds.

import type { ExtProcSettings } from "#agent/contracts/filters/ext-proc.ts";
import type { ModuleSource } from "./module-source.ts";

/** Istio's limit for `inlineCode`. */
export const SCRIPT_CHARS_MAX = 65_536;
export const FAIL_STRATEGIES = ["FAIL_CLOSE", "FAIL_OPEN", "FAIL_RELOAD"] as const;

/** A field's path below `spec`. */
export type SpecPath = readonly (string | number)[];

export type PluginCode = {
  /** The field that holds the script, the module's URL or the processor's settings. */
  readonly path: SpecPath;
  /** Absent: the default of the language. */
  readonly failStrategy?: (typeof FAIL_STRATEGIES)[number] | undefined;
} & (
  | { readonly is: "lua"; readonly source: string }
  | { readonly is: "ext_proc"; readonly settings: ExtProcSettings }
  | {
      readonly is: "wasm";
      readonly module: ModuleSource;
      readonly rootId: string;
      readonly vmId?: string | undefined;
      readonly configuration: string;
      readonly vmConfiguration: string;
      readonly env: Readonly<Record<string, string>>;
      readonly hostEnv: readonly string[];
    }
);
