// Reads a plug-in's code for the calls that a start in the sandbox does not reach.
import type { PluginCode } from "#agent/api/extensions/plugin-code.ts";
import { clusterNamesOf } from "#agent/api/extensions/plugin-resources.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { regexReason } from "#agent/api/schema/regex.ts";
import type { Problem } from "#agent/base/result.ts";
import type { ExtProcSettings } from "#agent/contracts/filters/ext-proc.ts";
import { ATTRIBUTES } from "#agent/plugin/attributes.ts";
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
  if (code.is === "ext_proc")
    return checkProcessor(code.settings).map((reason) => ({ reason, severity: "error" }));
  if (code.is !== "lua")
    return (bytes ? checkModule(bytes) : []).map((reason) => ({ reason, severity: "warning" }));
  const clusters = code.source.includes("httpCall") ? documents.flatMap(clusterNamesOf) : [];
  return checkScript(code.source, clusters).map(({ severity, line, message }) => ({
    severity,
    reason: `has ${severity === "error" ? "an error" : "a problem"} in line ${line} of the script: ${message.replace(/\p{C}+/gu, " ").slice(0, REASON_CHARS_MAX)}`,
  }));
}

function checkProcessor({ attributes, names }: ExtProcSettings): string[] {
  const available: string[] = ATTRIBUTES.filter((name) => !/^(?:metadata|filter_state)/.test(name));
  const unknown = Object.values(attributes)
    .flat()
    .filter((name) => !available.includes(name));
  return [
    ...unknown.map(
      (name) =>
        `has the unavailable attribute ${JSON.stringify(name)}: remove it, or write a name such as request.path`,
    ),
    ...Object.values(names)
      .flat()
      .flatMap((pattern) => {
        const reason = regexReason(pattern);
        return reason === undefined
          ? []
          : `has the header pattern ${JSON.stringify(pattern)}, which ${reason}`;
      }),
  ];
}
