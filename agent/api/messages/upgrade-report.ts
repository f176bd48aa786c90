// Schema of an agent's reply to an upgrade order. Unknown fields are dropped, because a canary
// agent may be newer than the server.

import * as z from "zod";
import { isBuildName, UPGRADE_TEXT_CHARS_MAX } from "#agent/api/session/upgrades.ts";
import type { Parsed } from "./parsed.ts";

export const buildName = z.string().refine(isBuildName, "must be the name of a build");
const text = z.string().max(UPGRADE_TEXT_CHARS_MAX);

export const upgradeReport = z.object({
  running: buildName,
  /** The build of the package that was installed last. */
  installed: buildName,
  /** The build that `meshctl upgrade --rollback` starts. */
  previous: buildName.optional(),
  /** Present during a canary: the time until the agent reverts. */
  canarySecondsLeft: z.int().nonnegative().optional(),
  /** The agent is starting another build. */
  isSwitching: z.boolean().optional(),
  /** Why the last order did not start its build. */
  failure: text.optional(),
  /** Why this agent is unhealthy. Absent: it is healthy. */
  trouble: text.optional(),
});
export type UpgradeReport = Parsed<typeof upgradeReport>;

/** The builds of a host whose agent was installed from a package. */
export type HostBuilds = Omit<UpgradeReport, "trouble">;

export interface UpgradesResponse {
  readonly hosts: readonly HostUpgrade[];
}

/** Has either `report` or `error`. */
export interface HostUpgrade {
  readonly host: string;
  /** Canonical names of the services with an endpoint on this host. */
  readonly services: readonly string[];
  readonly report?: UpgradeReport;
  readonly error?: string;
}

export const trafficRow = z.object({
  /** The reporting host. Absent: the sum of all hosts that the request did not name. */
  host: z.string().exactOptional(),
  reporter: z.enum(["source", "destination"]),
  service: z.string(),
  /** Requests and opaque connections. Fractional, because a report is spread over the time that it covers. */
  calls: z.number(),
  /** Calls that are harm for an upgrade, and broken connections. */
  errors: z.number(),
  /** Calls that are neutral for an upgrade. Absent: none. */
  neutral: z.number().optional(),
  /** Calls that are harm for a drain, failed dials, and seconds of stalls. */
  faults: z.number().optional(),
  /** Calls that are neutral for a drain. Absent: none. */
  rejected: z.number().optional(),
  /** The time that calls have waited for responses beyond their first second. Absent: none. */
  waitSeconds: z.number().optional(),
  /** Responses on TCP connections. Absent: none. */
  responses: z.number().optional(),
  /** For a named host: the latest consecutive slots of five seconds in which one edge had a success. */
  activeSlots: z.number().optional(),
});
export type TrafficRow = Parsed<typeof trafficRow>;

export interface HostTraffic {
  readonly windowSeconds: number;
  readonly rows: readonly TrafficRow[];
  /** The number of other config servers whose agents are included. Absent: none. */
  readonly otherServers?: number;
}
