// When credentials are renewed, and when their expiry needs attention. Each threshold depends on the
// credential's own lifetime, so that a fresh one never warns. docs/monitoring/alerts.yml repeats them.

/** How long before its expiry a credential warns: its last quarter, but at most `maxMs`. */
export const warningPeriodMs = (lifetimeMs: number, maxMs: number): number =>
  Math.min(lifetimeMs / 4, maxMs);
