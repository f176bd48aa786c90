// Kleene's three-valued logic, for calls of which some attributes are unknown.

/** A string means unknown, and names the missing attribute, such as `the path`. */
export type Truth = boolean | string;

export const not = (a: Truth): Truth => (typeof a === "string" ? a : !a);
export const and = (a: Truth, b: Truth): Truth => (a === true || b === false ? b : a);

export function some<T>(items: readonly T[], test: (item: T) => Truth): Truth {
  let found: Truth = false;
  for (const item of items) {
    const truth = test(item);
    if (truth === true) return true;
    found ||= truth;
  }
  return found;
}

export function every<T>(items: readonly T[], test: (item: T) => Truth): Truth {
  let found: Truth = true;
  for (let i = 0; i < items.length && found !== false; i++) found = and(found, test(items[i] as T));
  return found;
}
