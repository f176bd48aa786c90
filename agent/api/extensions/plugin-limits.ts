// Reads the MeshConfig's `pluginLimits`. It loads no schema.
import { milliseconds } from "#agent/api/schema/duration.ts";
import { quantityBytes } from "#agent/api/schema/quantity.ts";
import {
  LIMIT_FIELDS,
  LIMIT_NAMES,
  type LimitName,
  type PluginLimits,
} from "#agent/contracts/filters/plugin-limits.ts";

type WrittenLimits = Readonly<Record<string, unknown>>;
export type PluginLimitsSpec = WrittenLimits & {
  readonly overrides?: readonly (WrittenLimits & { readonly plugin: string })[] | undefined;
};

/** The limits that `spec` sets for the resource `namespace/name`. Undefined if it sets none. */
export function configuredLimits(
  spec: PluginLimitsSpec | undefined,
  resource: string,
): Partial<PluginLimits> | undefined {
  const override = spec?.overrides?.find(({ plugin }) => plugin === resource);
  const entries = LIMIT_NAMES.flatMap((name) => {
    const { field, max } = LIMIT_FIELDS[name];
    const value = limitValue(name, override?.[field] ?? spec?.[field]);
    return value === undefined ? [] : [[name, Math.min(value, max)]];
  });
  return entries.length === 0 ? undefined : Object.fromEntries(entries);
}

/** Converts a field's value to the limit's unit. Undefined if it is absent or malformed. */
export function limitValue(name: LimitName, written: unknown): number | undefined {
  if (name.endsWith("Bytes")) return quantityBytes(written);
  if (name.endsWith("Ms")) return milliseconds(String(written), undefined);
  return Number.isInteger(written) ? Number(written) : undefined;
}
