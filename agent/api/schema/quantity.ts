// Parses a size in bytes: a whole Kubernetes quantity, without fractions or exponents.
// https://kubernetes.io/docs/reference/kubernetes-api/common-definitions/quantity/

const UNIT_BYTES: Readonly<Record<string, number>> = {
  k: 1e3,
  M: 1e6,
  G: 1e9,
  Ki: 2 ** 10,
  Mi: 2 ** 20,
  Gi: 2 ** 30,
};

/** The bytes of `512`, `"512"` or `"10Mi"`. Undefined for any other value. */
export function quantityBytes(value: unknown): number | undefined {
  if (typeof value !== "string" && typeof value !== "number") return undefined;
  const [, digits, unit = ""] = /^(\d{1,16})(k|M|G|Ki|Mi|Gi)?$/.exec(`${value}`) ?? [];
  const bytes = Number(digits) * (UNIT_BYTES[unit] ?? 1);
  return Number.isSafeInteger(bytes) ? bytes : undefined;
}

export const isSizeLimit = (value: unknown): boolean =>
  value === "unlimited" || quantityBytes(value) !== undefined;
