// Searches a JSON value without knowing its schema.

/** All strings in the value, at any depth. */
export function textsIn(value: unknown): string[] {
  if (typeof value === "string") return [value];
  return typeof value === "object" && value !== null ? Object.values(value).flatMap(textsIn) : [];
}

/** The values of all fields with these names, at any depth. */
export function valuesAt(
  value: unknown,
  names: readonly string[],
  found: unknown[] = [],
): unknown[] {
  if (typeof value !== "object" || value === null) return found;
  for (const [name, field] of Object.entries(value)) {
    if (names.includes(name)) found.push(field);
    valuesAt(field, names, found);
  }
  return found;
}
