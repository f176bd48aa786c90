// Types for canary upgrades of agents (docs/design/upgrade.md): the orders that an operator sends
// through the config server, and the agents' replies. An order names no path and carries no code.
// It selects among the builds that root has installed on the host.

/** The package's version and eight digits of the executable's SHA-256: `0.1.0+20261224131601-1f0c9a77`. */
export const isBuildName = (text: string): boolean => /^[0-9][0-9A-Za-z.+~-]{0,95}$/.test(text);

export const CANARY_SECONDS_MIN = 10;
export const CANARY_SECONDS_MAX = 90_000;
export const UPGRADE_TEXT_CHARS_MAX = 500;

export type UpgradeOrder =
  | { readonly action: "report" }
  /**
   * Starts the installed build as a canary. It must be `build`. Without a `promote` order, the agent
   * rolls back after `canarySeconds`.
   */
  | { readonly action: "try"; readonly build: string; readonly canarySeconds: number }
  /** Ends the canary of `build` and pins it, so that restarts and reboots run it from now on. */
  | { readonly action: "promote"; readonly build: string }
  /** Ends a canary and starts the pinned build. Does nothing if no canary is running. */
  | { readonly action: "abort" };

/** POST /v1/upgrades. GET /v1/upgrades sends `report` to every host. */
export interface UpgradesRequest {
  readonly orders: readonly { readonly host: string; readonly order: UpgradeOrder }[];
}
/** The `error` of a host that has no session with a reachable server. */
export const NOT_CONNECTED = "not connected to a config server";

export const TRAFFIC_WINDOW_SECONDS_MAX = 300;

/** POST /v1/upgrades/traffic */
export interface HostTrafficRequest {
  readonly hosts: readonly string[];
  /** 5 to TRAFFIC_WINDOW_SECONDS_MAX. The window ends 5 to 10 s ago, because agents report every 5 s. */
  readonly windowSeconds: number;
}
