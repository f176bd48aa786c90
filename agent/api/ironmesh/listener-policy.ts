// Schema of ironmesh.dev/v1 ListenerPolicy: the timeouts and limits of clients' connections.
// Istio's users patch Envoy's HTTP connection manager in an EnvoyFilter.

import * as z from "zod";
import { milliseconds } from "#agent/api/schema/duration.ts";
import { quantityBytes } from "#agent/api/schema/quantity.ts";
import {
  across,
  atLeast,
  durationOrZero,
  fields,
  nonEmptyList,
  port,
  wildcardHost,
} from "#agent/api/schema/schema-parts.ts";
import { checkSelectorOrTargets, targetRefs } from "#agent/api/schema/target-refs.ts";
import { selector } from "#agent/api/security/security.ts";

const isBetween = (value: number, min: number, max: number) => value >= min && value <= max;

/** Agents check these at most once a second. */
const timeout = durationOrZero
  .refine((text) => milliseconds(text, 0) === 0 || milliseconds(text, 0) >= 1_000, {
    error: "must be at least 1s, or 0s for no limit",
  })
  .optional();

const error = "must be a size from `1Ki` to `96Ki`";

const listenerPolicySpec = fields({
  selector,
  targetRefs,
  listeners: nonEmptyList(z.enum(["GATEWAY", "INBOUND", "OUTBOUND"]))
    .max(3)
    .optional()
    .describe(
      "GATEWAY: a gateway's ports. INBOUND: an app's ports. OUTBOUND: the connections that an app opens. Default: GATEWAY and INBOUND.",
    ),
  ports: nonEmptyList(port)
    .max(64)
    .optional()
    .describe(
      "The gateway's port, the app's own port, or the port that the app dials. Default: all.",
    ),
  serverNames: nonEmptyList(wildcardHost)
    .max(64)
    .optional()
    .describe(
      "Applies only to TLS connections with one of these server names (SNI), such as `*.example.com`. Default: all connections.",
    ),
  idleTimeout: timeout.describe(
    "Closes an HTTP connection that has had no request for this time. `0s`: never. Default 1h.",
  ),
  maxConnectionDuration: timeout.describe(
    "Closes an HTTP connection gracefully, at its first request after this time. Default `0s`: never.",
  ),
  maxRequestsPerConnection: atLeast(0)
    .optional()
    .describe("Closes an HTTP connection gracefully after this many requests. Default 0: never."),
  maxConcurrentStreams: z
    .int()
    .min(1)
    .max(1_024)
    .optional()
    .describe("Concurrent requests on a new HTTP/2 connection, at most 1024. Default 250."),
  maxRequestHeadersSize: z
    .union([z.string(), z.int()], { error })
    .refine((size) => isBetween(quantityBytes(size) ?? 0, 1_024, 96 * 1_024), { error })
    .optional()
    .describe(
      "Size of a request's line and headers, from `1Ki` to `96Ki`. A larger request gets 431. Raise it at every listener that the request passes. Default `60Ki`.",
    ),
  requestHeadersTimeout: durationOrZero
    .refine((text) => isBetween(milliseconds(text, 1_000), 1_000, 3_600_000), {
      error: "must be from 1s to 1h",
    })
    .optional()
    .describe(
      "Time to receive a request's headers, from their first byte. Default: the agent's `--http-header-timeout`.",
    ),
  requestBodyTimeout: timeout.describe(
    "Time to receive a whole body, from the end of the headers. It stops when the response begins. A slower request gets 408. Default `0s`: no limit.",
  ),
  streamIdleTimeout: timeout.describe(
    "Ends a request without bytes in either direction for this time, with 408 or a reset. `0s`: never. Default: the agent's `--stream-idle-timeout`.",
  ),
  tcpIdleTimeout: timeout.describe(
    "Closes a new opaque TCP connection without bytes in either direction for this time. A connection pool's `tcp.idleTimeout` takes precedence. `0s`: never. Default: the agent's `--tcp-idle-timeout`.",
  ),
  grpcWeb: z
    .boolean()
    .optional()
    .describe(
      "Translates gRPC-Web calls to gRPC, also on an HTTPS port. Default: true if the port's protocol is GRPC-WEB.",
    ),
}).check(
  across((given, report) => {
    checkSelectorOrTargets(given, report);
    if (!given.listeners?.includes("OUTBOUND")) return;
    for (const name of ["targetRefs", "serverNames"] as const)
      if (given[name] !== undefined)
        report(
          "selects no OUTBOUND connection: remove it, or remove OUTBOUND from `listeners`",
          name,
        );
  }),
);
export type ListenerPolicySpec = z.infer<typeof listenerPolicySpec>;

export const listenerPolicySchema = {
  spec: listenerPolicySpec,
  description:
    "Sets the timeouts and limits of clients' connections, at a gateway or a workload. Each setting comes from the most specific resource that has it. A resource in the root namespace `istio-system` applies to all namespaces. See docs/reference/http-settings.md.",
  example: "listener-policy.yaml",
};
