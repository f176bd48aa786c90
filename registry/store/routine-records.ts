// Tells the audit records of hosts and sources from those of operators. The stores keep a second copy of the latter, which churn cannot evict.

/** Tokens' names have no slash. `server/root` is an operator: root on the server's own machine. */
const MACHINE = /^(?:host\/|server\/(?!root$))/;
/** The server moves Rollouts under a name that an operator could have too. */
const ROLLOUT_AUTHOR = "rollout";
/** A join names the token's creator, and Consul's catalog has a name that an operator could have too. */
const ROUTINE_LINE = /^(?:join host|discover|forget) /;

/** True if no operator made the change. */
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
