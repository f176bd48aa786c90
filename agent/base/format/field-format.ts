// Text with operators in it, as Envoy writes field values: `%NAME%`, `%NAME(ARGUMENT)%`, `%NAME(ARGUMENT):LENGTH%`, and `%%` for a percent sign.
// https://www.envoyproxy.io/docs/envoy/latest/configuration/observability/access_log/usage#command-operators

const OPERATOR = /%(?:%|([A-Z][A-Z0-9_]*)(?:\(([^()]*)\))?(?::(\d{1,5}))?%)/g;

export interface Operator {
  readonly name: string;
  /** Empty: it has none. */
  readonly argument: string;
  /** Longer values are cut. */
  readonly length?: number | undefined;
}

/** Each operator replaced by its value. Undefined: it is not known yet, and stays, so that what is returned is a format again. */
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

/** Literal texts and operators, in order. Undefined: a percent sign stands where no operator does. */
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

/** Of `ADDRESS:PORT`. */
export const addressIn = (addressAndPort: string): string =>
  addressAndPort.slice(0, addressAndPort.lastIndexOf(":")).replace(/^\[|\]$/g, "");
export const portIn = (addressAndPort: string): string =>
  addressAndPort.slice(addressAndPort.lastIndexOf(":") + 1);
