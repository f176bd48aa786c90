// Schema of the listeners and traffic that `meshctl adopt --observe` recorded on one host. It is
// saved to a file and sent to the server.

import * as z from "zod";
import { parseWithFirstIssues } from "#agent/api/schema/first-issues.ts";
import { isAddress } from "#agent/api/schema/schema-parts.ts";
import { tryParseJson } from "#agent/base/format/json.ts";
import { err, ok, type Result } from "#agent/base/result.ts";

/** PUT, over the host's own mTLS. */
export const OBSERVATION_PATH = "/v1/observation";
export const LISTENERS_MAX = 1_024;

/** How a TCP connection began. `greeting`: the server sent first. `other`: the client sent something else. */
export const OPENINGS = ["http", "http2", "tls", "greeting", "other"] as const;
export type Opening = (typeof OPENINGS)[number];

const name = z.string().max(256);
const container = z.string().regex(/^[a-zA-Z0-9][a-zA-Z0-9_.-]{0,127}$/);
const port = z.int().min(1).max(65_535);
const protocol = z.enum(["tcp", "udp"]);
const count = z.int().min(0);
const time = z.iso.datetime();
/**
 * A proposal puts host names into commands that operators copy, so a malicious host must not be
 * able to inject anything else.
 */
const HOST_NAME = /^[a-z0-9][a-z0-9._-]{0,252}$/i;
export const isHostName = (text: string): boolean => HOST_NAME.test(text);
const address = z.string().refine(isAddress, "must be an IP address");

/** A port on which a local program listens. */
const listener = z.strictObject({
  protocol,
  port,
  /** `0.0.0.0` and `::` mean all addresses of that family. */
  addresses: z.array(address),
  /**
   * The user that serves the connections. For a program started by root, this is the user it
   * switched to.
   */
  uid: count,
  /** Undefined: a user without a name. */
  user: name.optional(),
  program: name,
  /** The systemd unit. */
  unit: name.optional(),
  /** The host publishes the port for this container. */
  container: container.optional(),
  /**
   * Connection counts, classified by first bytes. Absent: no connection sent data during the
   * observation.
   */
  openings: z.partialRecord(z.enum(OPENINGS), count).optional(),
  /** A Workload already declares this port. */
  isDeclared: z.literal(true).optional(),
});
export type Listener = z.infer<typeof listener>;

export const observation = z.strictObject({
  /** The host's name in the mesh. */
  host: z.string().refine(isHostName, "must be a host's name"),
  from: time,
  until: time,
  /** The host's addresses, without loopback. */
  addresses: z.array(address).max(1_024),
  /** Addresses of its named containers. */
  containers: z.array(z.strictObject({ name: container, address })).optional(),
  /** One for each STRICT workload with undeclared listeners. */
  warnings: z.array(z.string().max(1_024)).max(99).optional(),
  listeners: z.array(listener).max(LISTENERS_MAX),
  /** Counts of inbound TCP connections and UDP datagrams. */
  received: z.array(z.strictObject({ protocol, port, from: address, count })),
  /** Outbound traffic of local programs and containers. */
  opened: z.array(
    z.strictObject({
      uid: count,
      user: name.optional(),
      /** If present, `uid` has no meaning. */
      container: container.optional(),
      /** Absent: TCP. */
      protocol: protocol.optional(),
      to: address,
      port,
      count,
    }),
  ),
});
export type Observation = z.infer<typeof observation>;

/** Parses an observation file. The error describes the first problem. */
export function parseObservation(text: string): Result<Observation, string> {
  const value = tryParseJson(text);
  if (value === undefined) return err("is not valid JSON");
  const parsed = parseWithFirstIssues(observation, value, 1, { abortEarly: true });
  if (parsed.issues.length === 0) return ok(parsed.value);
  const [{ path = [], message = "" } = {}] = parsed.issues;
  return err(`${path.join(".") || "the whole"}: ${message}`);
}
