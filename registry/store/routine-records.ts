// Distinguishes routine audit records (from hosts and sources) from operators' records. The stores
// hold a second copy of the latter, which churn cannot evict.

/**
 * Operator names have no slash. The exception is `server/root`: root on the server's own machine.
 */
const MACHINE = /^(?:host\/|server\/(?!root$))/;
/** The server advances Rollouts under a name that an operator could also have. */
const ROLLOUT_AUTHOR = "rollout";

/**
 * The first words of the audit lines that code reads back. They are a stored format: a change makes
 * existing records unrecognizable.
 */
export const AUDIT_PREFIX = {
  joinHost: "join host ",
  removeHost: "remove host ",
  discover: "discover ",
  forget: "forget ",
} as const;
/**
 * These are matched by prefix: a join's author is the token's creator, and the Consul source has a
 * name that an operator could also have.
 */
const ROUTINE_PREFIXES = [AUDIT_PREFIX.joinHost, AUDIT_PREFIX.discover, AUDIT_PREFIX.forget];

/** True if the change was not made by an operator. */
export const isRoutine = ({
  user,
  actions,
}: {
  readonly user: string;
  readonly actions: readonly string[];
}): boolean =>
  MACHINE.test(user) ||
  actions.every(
    (line) =>
      ROUTINE_PREFIXES.some((prefix) => line.startsWith(prefix)) ||
      (user === ROLLOUT_AUTHOR && line.startsWith("Rollout ")),
  );
