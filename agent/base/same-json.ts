// Deep equality of JSON values. Several times faster than the runtime's general comparison, and
// faster still if the values share objects.

/** The order of an object's keys does not matter. A key with the value undefined differs from an absent one. */
export function isSameJson(a: unknown, b: unknown): boolean {
  if (a === b) return true;
  if (typeof a !== "object" || typeof b !== "object" || a === null || b === null) return false;
  if (Array.isArray(a) || Array.isArray(b))
    return Array.isArray(a) && Array.isArray(b) && isSameList(a, b);
  const [one, other] = [a as Fields, b as Fields];
  let surplus = 0;
  for (const key in one) {
    if (!Object.hasOwn(other, key) || !isSameJson(one[key], other[key])) return false;
    surplus--;
  }
  for (const _ in other) surplus++;
  return surplus === 0;
}

type Fields = { readonly [name: string]: unknown };

function isSameList(a: readonly unknown[], b: readonly unknown[]): boolean {
  if (a.length !== b.length) return false;
  for (let i = 0; i < a.length; i++) if (a[i] !== b[i] && !isSameJson(a[i], b[i])) return false;
  return true;
}
