// Reads a plug-in's code for the calls that a start in the sandbox does not reach.
import type { PluginCode } from "#agent/api/extensions/plugin-code.ts";
import { clusterNamesOf } from "#agent/api/extensions/plugin-resources.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { Problem } from "#agent/base/result.ts";
import { checkScript } from "#agent/plugin/lua/script-check.ts";
import { checkModule } from "#agent/plugin/wasm/module-check.ts";

export type CodeProblem = Pick<Problem, "reason" | "severity">;

const REASON_CHARS_MAX = 400;

/** `bytes` is the module of Wasm code. `documents` are applied together with the code. */
export function checkCode(
  code: PluginCode,
  bytes: Uint8Array | undefined,
  documents: readonly ResourceDocument[],
): CodeProblem[] {
  if (code.is !== "lua")
    return (bytes ? checkModule(bytes) : []).map((reason) => ({ reason, severity: "warning" }));
  const clusters = code.source.includes("httpCall") ? documents.flatMap(clusterNamesOf) : [];
  return checkScript(code.source, clusters).map(({ severity, line, message }) => ({
    severity,
    reason: `has ${severity === "error" ? "an error" : "a problem"} in line ${line} of the script: ${message.replace(/\p{C}+/gu, " ").slice(0, REASON_CHARS_MAX)}`,
  }));
}
