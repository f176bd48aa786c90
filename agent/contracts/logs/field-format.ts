// Envoy's format strings with command operators: `%NAME%`, `%NAME(ARGUMENT)%`,
// `%NAME(ARGUMENT):LENGTH%`, and `%%` for a percent sign.
// https://www.envoyproxy.io/docs/envoy/latest/configuration/observability/access_log/usage#command-operators

const OPERATOR = /%(?:%|([A-Z][A-Z0-9_]*)(?:\(([^()]*)\))?(?::(\d{1,5}))?%)/g;

export interface Operator {
  readonly name: string;
  /** Empty if the operator has none. */
  readonly argument: string;
  /** Longer values are truncated. */
  readonly length?: number | undefined;
}

/**
 * Replaces each operator by its value. Unless `isLast`, an operator that resolves to undefined is
 * kept, and the result is again a format string.
 */
export const fillFormat = (
  format: string,
  resolve: (operator: Operator) => string | undefined,
  isLast: boolean,
): string =>
  format.replace(OPERATOR, (whole, name?: string, argument = "", length?: string) => {
    if (name === undefined) return isLast ? "%" : whole;
    const value = resolve({ name, argument });
    if (value === undefined) return isLast ? "" : whole;
    const text = length === undefined ? value : value.slice(0, Number(length));
    return isLast ? text : text.replaceAll("%", "%%");
  });

/**
 * Splits a format into literals and operators. Returns undefined if it has a stray percent sign.
 */
export function partsOf(format: string): readonly (string | Operator)[] | undefined {
  if (format.replace(OPERATOR, "").includes("%")) return undefined;
  const parts: (string | Operator)[] = [];
  let at = 0;
  for (const found of format.matchAll(OPERATOR)) {
    const [whole, name, argument = "", digits] = found;
    const length = digits === undefined ? undefined : Number(digits);
    parts.push(
      format.slice(at, found.index),
      name === undefined ? "%" : { name, argument, length },
    );
    at = found.index + whole.length;
  }
  return [...parts, format.slice(at)].filter((part) => part !== "");
}

export const operatorsIn = (format: string): readonly Operator[] | undefined =>
  partsOf(format)?.filter((part) => typeof part !== "string");

/** The address part of `ADDRESS:PORT`, without brackets. */
export const addressIn = (addressAndPort: string): string =>
  addressAndPort.slice(0, addressAndPort.lastIndexOf(":")).replace(/^\[|\]$/g, "");
export const portIn = (addressAndPort: string): string =>
  addressAndPort.slice(addressAndPort.lastIndexOf(":") + 1);
