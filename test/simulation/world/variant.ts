// What a variant of a resource can promise, and about which calls.
import type { Call } from "./calls.ts";

/** Without any of the optional fields, a variant must change no call's outcome. */
export interface Variant {
  readonly spec: object;
  readonly annotations?: Readonly<Record<string, string>>;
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
