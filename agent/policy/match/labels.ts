// Label selector matching.

export type Labels = { readonly [name: string]: string };

/**
 * True if `given` has all wanted labels with equal values. An empty selector matches everything.
 */
export function labelsMatch(wanted: Labels, given: Labels): boolean {
  for (const name in wanted)
    if (!Object.hasOwn(given, name) || given[name] !== wanted[name]) return false;
  return true;
}
