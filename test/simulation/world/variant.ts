// What a variant of a resource promises. `expects` shows that it acts, in a trial on a healthy mesh.
// The optional fields bound what it may do to the calls that meet faults and changes.
import type { Call } from "./calls.ts";
import type { Place } from "./place.ts";
import type { Site } from "./trials/site.ts";

export type Variants = Readonly<Record<string, Variant>>;

/** Without any of the optional fields from `denies` on, a variant must change no call's outcome. */
export interface Variant {
  readonly spec: object | ((place: Place) => object);
  /** Provokes the feature, and throws unless it acts as the users' pages say. */
  expects(site: Site): Promise<unknown>;
  readonly annotations?: Readonly<Record<string, string>>;
  /** Further resources of its trial: a second one of its kind, or one in another namespace. */
  with?(site: Site): readonly object[];
  /** What its trial needs besides the app and its clients. `mesh`: no other trial at the same time. */
  readonly needs?: "gateway" | "providers" | "mesh";
  /** No step applies it, because the fields below cannot describe it. */
  readonly isTrialOnly?: true;
  /** These calls must not reach the app. */
  denies?(call: Call): boolean;
  /** These calls may fail. */
  breaks?(call: Call): boolean;
  /** These calls may wait for a server that the policy needs. */
  waits?(call: Call): boolean;
  readonly isStrict?: true;
  /** The service `primary` leads to the primary of database.ts. */
  readonly hasRoles?: true;
  /** Calls to the machine without an agent may fail. No other field applies to them. */
  readonly blocksEgress?: true;
  /** Open flows follow the hash. */
  readonly hashes?: true;
  /** The requests of one connection have one hash. */
  readonly isSticky?: true;
  /** These calls of the service's name must not reach version v2. */
  needsV1?(call: Call): boolean;
  /** It can send any request to version v2. */
  readonly shiftsTraffic?: true;
  /** A request cannot use every endpoint. */
  readonly usesSubsets?: true;
  /** So many of the failed endpoints stay unused for a while. */
  readonly ejects?: "half" | "all";
  /** A timeout or a limit can fail the calls that wait in an outage. */
  readonly timesOut?: true;
  /** Calls skip an appliance that fails its probes. */
  readonly checksHealth?: true;
  /** A mesh-wide limit of HTTP and gRPC requests. */
  readonly quota?: { readonly perSecond: number; readonly burst: number };
}

/** Whether it must change no call's outcome. */
export const isHarmless = (variant: Variant): boolean =>
  Object.keys(variant).every((key) =>
    ["spec", "expects", "annotations", "with", "needs"].includes(key),
  );

export const trialOnly = (variants: Variants): Variants =>
  Object.fromEntries(
    Object.entries(variants).map(([name, one]) => [name, { ...one, isTrialOnly: true }]),
  );

export const is = (as: string) => (call: Call) => call.flow.client.as === as;
export const isRequest = ({ flow }: Call): boolean =>
  ["http", "grpc"].includes(flow.client.protocol) && !(flow.transport === "stream" && flow.last);
export const isGrpcStream = ({ flow }: Call): boolean =>
  flow.client.protocol === "grpc" && flow.transport === "stream";
/** Its request can take several seconds. */
export const isLong = (call: Call): boolean =>
  isGrpcStream(call) || (isRequest(call) && call.pauseMs > 2_000);
export const isAdmin = ({ behavior }: Call): boolean => behavior === "admin";
export const isOnHttpPort = ({ flow }: Call): boolean => flow.client.protocol === "http";
export const hasLargeHeader = ({ behavior }: Call): boolean => behavior === "large-headers";
