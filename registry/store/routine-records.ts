// Tells the audit records of hosts and sources from those of operators. The stores keep a second copy of the latter, which churn cannot evict.

/** Operators' names have no slash. */
const MACHINE = /^(?:host|server)\//;
/** A join names the token's creator, and Consul's catalog has a name that an operator could have too. */
const ROUTINE_LINE = /^(?:join host|discover|forget) /;

/** True if no operator made the change. */
export const isRoutine = ({
  who,
  what,
}: {
  readonly who: string;
  readonly what: readonly string[];
}): boolean => MACHINE.test(who) || what.every((line) => ROUTINE_LINE.test(line));
