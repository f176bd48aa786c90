// The defaults of a mesh-wide limit. Agents load it without the schemas.

interface LimitSpec {
  readonly failureMode?: string | undefined;
  readonly dryRun?: boolean | undefined;
  readonly timeout?: string | undefined;
}

/** True if a mesh-wide limit admits requests while no config server responds. */
export const failsOpen = ({ failureMode, dryRun }: LimitSpec): boolean =>
  failureMode === "ALLOW" || dryRun === true;

/** The duration for which a request waits for a config server. */
export const timeoutOf = (limit: LimitSpec): string =>
  limit.timeout ?? (failsOpen(limit) ? "1s" : "10s");
