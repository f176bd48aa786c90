// The result of an endpoint of the simulated Consul, before it is encoded as HTTP.

export interface Reply {
  readonly status: number;
  readonly json?: unknown;
  /** The body, if there is no `json`. */
  readonly text?: string;
  /** X-Consul-Index. */
  readonly index?: number;
  /** The index of the last write that wakes a blocking query. Default: `index`. */
  readonly changeIndex?: number;
}

export const success = (json: unknown): Reply => ({ status: 200, json });

/** Throws, so that a new use of Consul's API cannot get an invented response. */
export function unsupported(what: string): never {
  throw new Error(`the simulated Consul lacks ${what}: add it in test/simulation/world/consul/`);
}

/** Throws if `fields` has a name that is not in `known`. */
export function requireKnown(fields: object | undefined, ...known: readonly string[]): void {
  for (const name in fields) if (!known.includes(name)) unsupported(`the parameter ${name}`);
}

/** Converts whole seconds or milliseconds in Go's notation. Throws for other durations. */
export function durationMs(text: string): number {
  const [, count, unit] = /^(\d+)(m?s)$/.exec(text) ?? unsupported(`the duration ${text}`);
  return Number(count) * (unit === "s" ? 1_000 : 1);
}
