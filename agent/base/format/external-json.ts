// Parses JSON from other systems. Many serializers write an unset field as null instead of omitting it.

/** Like JSON.parse, but omits the members of objects that are null, at any depth. Throws if invalid. */
export const parseExternalJson = (text: string): unknown => JSON.parse(text, omitNull);

function omitNull(this: unknown, _name: string, value: unknown): unknown {
  return value === null && !Array.isArray(this) ? undefined : value;
}
