// Losses: everything that an import could not translate. A loss names a field by its path, because
// its value can be a private key.

/** Most harmful first. `opens`: a protection is weaker until the operator acts. `refuses`: calls that passed before fail.
 *  `differs`: calls pass, but behave differently. `todo`: the operator must declare something. `unused`: no effect on calls. */
export const EFFECTS = ["opens", "refuses", "differs", "todo", "unused"] as const;
export type Effect = (typeof EFFECTS)[number];

export interface Loss {
  readonly effect: Effect;
  /** The file, if the entry came from one. */
  readonly location?: string;
  /** `KIND/NAME` of the config entry, or another subject. */
  readonly entry: string;
  /** Such as `Routes[0].Destination.IdleTimeout`. Empty: the whole entry. */
  readonly path: string;
  readonly reason: string;
  /** The remedy for the operator. */
  readonly hint: string;
}

export type Advice = readonly [effect: Effect, reason: string, hint: string];

/** Whether the loss changes which calls pass, or how. */
export const changesTraffic = ({ effect }: Loss): boolean =>
  effect !== "todo" && effect !== "unused";

export const NO_ACTION = "no action is needed";

/** Sorts by harm, then by entry and path, and removes duplicates. */
export function inOrder(losses: readonly Loss[]): readonly Loss[] {
  const keyOf = ({ effect, entry, path, reason }: Loss): string =>
    [EFFECTS.indexOf(effect), entry, path, reason].join("\0");
  const unique = new Map(losses.map((loss) => [keyOf(loss), loss]));
  return [...unique].sort(([a], [b]) => (a < b ? -1 : 1)).map(([, loss]) => loss);
}
