// Schema of the MeshConfig's `pluginLimits`.
import * as z from "zod";
import {
  configuredLimits,
  limitValue,
  type PluginLimitsSpec,
} from "#agent/api/extensions/plugin-limits.ts";
import { across, fields, list, type Report } from "#agent/api/schema/schema-parts.ts";
import {
  LIMIT_FIELDS,
  LIMIT_NAMES,
  type LimitName,
  limitText,
  PLUGIN_LIMITS,
} from "#agent/contracts/filters/plugin-limits.ts";

function limitField(name: LimitName, defaultText: string) {
  const { field, byDefault, max, of } = LIMIT_FIELDS[name];
  const error = `must be a positive value such as ${limitText(name, byDefault)}, and at most ${limitText(name, max)}`;
  const plain = name.endsWith("Ms") ? z.string({ error }) : z.int({ error });
  const type: z.ZodType = name.endsWith("Bytes")
    ? z.union([z.string(), z.int()], { error })
    : plain;
  const isInRange = (written: unknown): boolean => {
    const value = limitValue(name, written) ?? 0;
    return value > 0 && value <= max;
  };
  const description = `${of}. At most ${limitText(name, max)}. Default: ${defaultText}.`;
  return [field, type.refine(isInRange, { error }).optional().describe(description)] as const;
}

const override = fields({
  plugin: z
    .string()
    .meta({ refersTo: "plugin" })
    .regex(/^[a-z0-9-]{1,63}\/[a-z0-9.-]{1,253}$/, { error: "must be NAMESPACE/NAME" })
    .describe("`NAMESPACE/NAME` of a TrafficExtension, a WasmPlugin or an EnvoyFilter."),
  ...Object.fromEntries(
    LIMIT_NAMES.filter((name) => !("isShared" in LIMIT_FIELDS[name])).map((name) =>
      limitField(name, "the mesh's limit"),
    ),
  ),
});

export const pluginLimits = fields({
  ...Object.fromEntries(
    LIMIT_NAMES.map((name) => limitField(name, limitText(name, PLUGIN_LIMITS[name]))),
  ),
  overrides: list(override).max(256).optional().describe("Limits of single plug-ins."),
}).check(across(checkLimits));

/** A raised limit would have no effect above the one that encloses it. */
const ENCLOSED = [
  ["memoryBytes", "workloadMemoryBytes"],
  ["workloadMemoryBytes", "namespaceMemoryBytes"],
  ["callResponseBytes", "callMemoryBytes"],
] as const;

function checkLimits(spec: PluginLimitsSpec, report: Report): void {
  const check = (written: object, plugin: string, ...path: (string | number)[]): void => {
    const limits = { ...PLUGIN_LIMITS, ...configuredLimits(spec, plugin) };
    for (const [inner, outer] of ENCLOSED) {
      const { field } = LIMIT_FIELDS[inner];
      const enclosing = `\`${LIMIT_FIELDS[outer].field}\` of ${limitText(outer, limits[outer])}`;
      if (field in written && limits[inner] > limits[outer])
        report(`exceeds the ${enclosing}: raise that too`, ...path, field);
    }
  };
  check(spec, "");
  for (const [index, entry] of spec.overrides?.entries() ?? []) {
    if (spec.overrides?.find(({ plugin }) => plugin === entry.plugin) === entry)
      check(entry, entry.plugin, "overrides", index);
    else report("is named twice: merge the entries", "overrides", index, "plugin");
  }
}
