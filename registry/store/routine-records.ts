// Distinguishes routine audit records (from hosts and sources) from operators' records. The stores
// hold a second copy of the latter, which churn cannot evict.

/**
 * Operator names have no slash. The exception is `server/root`: root on the server's own machine.
 */
const MACHINE = /^(?:host\/|server\/(?!root$))/;
/** The server advances Rollouts under a name that an operator could also have. */
const ROLLOUT_AUTHOR = "rollout";
/**
 * These are matched by text: a join's author is the token's creator, and the Consul source has a
 * name that an operator could also have.
 */
const ROUTINE_LINE = /^(?:join host|discover|forget) /;

/** True if the change was not made by an operator. */
export const isRoutine = ({
  who,
  what,
}: {
  readonly who: string;
  readonly what: readonly string[];
}): boolean =>
  MACHINE.test(who) ||
  what.every(
    (line) => ROUTINE_LINE.test(line) || (who === ROLLOUT_AUTHOR && line.startsWith("Rollout ")),
  );
