// Schema of networking.istio.io DestinationRule: subsets, load balancing, connection pool limits
// and outlier detection for a service.
// https://istio.io/latest/docs/reference/config/networking/destination-rule/
import * as z from "zod";
import {
  across,
  atLeast,
  destinationHost,
  duration,
  durationOrZero,
  fields,
  hasSetting,
  isAddress,
  labels,
  list,
  percentValue,
  port,
  ruleExportedTo,
  subsetName,
  uniqueNames,
  wholePercent,
  wildcardHost,
} from "#agent/api/schema/schema-parts.ts";
import { clientTls } from "./client-tls.ts";
import { loadBalancer } from "./load-balancer.ts";

export const tcpKeepalive = fields(
  {
    probes: atLeast(0)
      .optional()
      .describe(
        "Number of unanswered probes after which the connection is dead, at most 127. 0 means unset. Default 59.",
      ),
    time: duration
      .optional()
      .describe("Idle time before the first probe, in whole seconds. Default 15s."),
    interval: duration.optional().describe("Time between probes, in whole seconds. Default 15s."),
  },
  { named: "TcpKeepalive" },
);

export const connectionPool = fields(
  {
    tcp: fields({
      maxConnections: atLeast(0)
        .optional()
        .describe(
          "Maximum connections to all endpoints together, per agent. 0 (default) means 2147483647.",
        ),
      connectTimeout: duration
        .optional()
        .describe("Connect timeout, including the mesh handshake. Default 10s."),
      idleTimeout: durationOrZero
        .optional()
        .describe(
          "How long a TCP connection may be idle in both directions. `0s` disables the timeout. Also applies to `http` if that sets none. Default: `--tcp-idle-timeout` of the client's agent.",
        ),
      maxConnectionDuration: duration
        .optional()
        .describe(
          "Maximum lifetime of a connection. A TCP connection is then closed, and an HTTP connection closes after its current request. Default: unlimited.",
        ),
      tcpKeepalive: tcpKeepalive
        .optional()
        .describe(
          "TCP keepalive for connections to endpoints. A silent endpoint is dropped after `time` + `interval` * `probes`. Unset fields use `tcpKeepalive` of the MeshConfig.",
        ),
    })
      .optional()
      .describe("Settings for all connections."),
    http: fields({
      http1MaxPendingRequests: atLeast(0)
        .optional()
        .describe(
          "Maximum requests waiting for a connection. Further requests get 503. 0 (default) means 2147483647.",
        ),
      http2MaxRequests: atLeast(0)
        .optional()
        .describe(
          "Maximum active requests to all endpoints together, per agent, including HTTP/1.1. Further requests get 503. 0 (default) means 2147483647.",
        ),
      maxRequestsPerConnection: atLeast(0)
        .optional()
        .describe("Maximum requests per connection. 1 disables keep-alive. Default 0: unlimited."),
      maxRetries: atLeast(0)
        .optional()
        .describe(
          "Maximum active retries to all endpoints together, per agent. `retryBudget` takes precedence if both are set, and also provides the default.",
        ),
      idleTimeout: duration
        .optional()
        .describe("How long an idle connection stays in the pool. Default 1h."),
      h2UpgradePolicy: z
        .enum(["DEFAULT", "DO_NOT_UPGRADE", "UPGRADE"])
        .optional()
        .describe(
          "UPGRADE: uses HTTP/2 to endpoints without an agent, regardless of the client's protocol. Default: the port's protocol. Apps behind an agent always receive the protocol of their own port.",
        ),
      useClientProtocol: z
        .boolean()
        .optional()
        .describe(
          "Uses the client's protocol, HTTP/2 or HTTP/1.1, to endpoints without an agent. Overrides other settings. Default false.",
        ),
      maxConcurrentStreams: atLeast(0)
        .optional()
        .describe(
          "Maximum concurrent streams on one HTTP/2 connection to an endpoint without an agent. Further requests open another connection. Default 0: about 100.",
        ),
      http2KeepAlive: fields({
        interval: duration.describe("How often a PING is sent."),
        timeout: duration.describe(
          "The connection is closed if a PING is not acknowledged within this time.",
        ),
      })
        .optional()
        .describe("PING keepalive for HTTP/2 connections to endpoints without an agent."),
    })
      .optional()
      .describe("Settings for HTTP requests."),
  },
  { named: "ConnectionPool" },
).check(
  across(({ tcp, http }, report) => {
    if (tcp === undefined && http === undefined) report("must have one of tcp, http");
    if (http?.useClientProtocol === true && http.h2UpgradePolicy === "UPGRADE")
      report("must not be set together with h2UpgradePolicy UPGRADE", "http", "useClientProtocol");
  }),
);

const httpStatus = atLeast(100).check(
  across((status, report) => {
    if (status > 599) report("must be a status from 100 to 599");
  }),
);

const outlierDetection = fields(
  {
    consecutive5xxErrors: atLeast(0)
      .optional()
      .describe(
        "Consecutive 5xx responses or failures that eject an endpoint. 0 disables the check. Default 5.",
      ),
    consecutiveErrors: atLeast(0)
      .optional()
      .describe("Ignored, as in Istio. Use `consecutive5xxErrors`."),
    consecutiveGatewayErrors: atLeast(0)
      .optional()
      .describe(
        "Consecutive 502, 503 or 504 responses or failures that eject an endpoint. 0 (default) disables the check.",
      ),
    splitExternalLocalOriginErrors: z
      .boolean()
      .optional()
      .describe(
        "Counts local-origin failures (connect failure, timeout, reset) under `consecutiveLocalOriginFailures`. The other two thresholds then count only responses. Default false.",
      ),
    consecutiveLocalOriginFailures: atLeast(0)
      .optional()
      .describe(
        "Consecutive local-origin failures that eject an endpoint, if they are counted separately. Default 5.",
      ),
    outlierDetectionHttpErrorCodes: list(httpStatus)
      .optional()
      .describe("Statuses that count as errors. Default: all 5xx."),
    interval: duration.optional().describe("Time between ejection sweeps. Default 10s."),
    baseEjectionTime: duration
      .optional()
      .describe(
        "Ejection time, multiplied by the number of times the endpoint was ejected. Default 30s.",
      ),
    maxEjectionPercent: wholePercent
      .optional()
      .describe(
        "Maximum percentage of endpoints ejected at once. Default 10, which never ejects any of fewer than 10 endpoints. 100 allows ejecting the only endpoint.",
      ),
    minHealthPercent: wholePercent
      .optional()
      .describe(
        "If the percentage of healthy endpoints falls below this, all endpoints are used. Default 0.",
      ),
  },
  {
    named: "OutlierDetection",
    notYet: { failurePercentageThreshold: "write a lower `consecutive5xxErrors`" },
  },
).check(
  across((given, report) => {
    if (given.consecutiveLocalOriginFailures && given.splitExternalLocalOriginErrors !== true)
      report("needs `splitExternalLocalOriginErrors: true`", "consecutiveLocalOriginFailures");
  }),
);

const retryBudget = fields(
  {
    percent: percentValue
      .optional()
      .describe("Maximum active retries, as a percentage of active requests. Default 20."),
    minRetryConcurrency: atLeast(0)
      .optional()
      .describe("Number of active retries that is always allowed. Default 3."),
    budgetInterval: durationOrZero
      .optional()
      .describe(
        "Requests that began within this interval also count for `percent`, even if they have finished. Default 0s: only active requests count.",
      ),
  },
  { named: "RetryBudget" },
);

const policySections = {
  loadBalancer: loadBalancer.optional().describe("Load-balancing settings."),
  connectionPool: connectionPool
    .optional()
    .describe("Connection and request limits, per agent across all threads."),
  outlierDetection: outlierDetection
    .optional()
    .describe("Ejection of failing endpoints. Default: off. `{}` enables it with the defaults."),
  tls: clientTls.optional().describe("TLS settings for connections to endpoints."),
  retryBudget: retryBudget
    .optional()
    .describe(
      "Limits active retries to all endpoints together, per agent, so that retries do not amplify an outage. Default: `{}`, unless `maxRetries` is set.",
    ),
};

const notYet = { compression: "agents do not `decompress`; let the client send Accept-Encoding" };

const portPolicy = fields(
  {
    port: fields({
      number: port.meta({ refersTo: "servicePort" }).describe("Port of the service."),
    }).describe("The port that these settings apply to."),
    ...policySections,
  },
  { notYet },
).check(hasSetting("port"));

const tunnel = fields(
  {
    protocol: z
      .enum(["CONNECT", "POST"])
      .optional()
      .describe(
        "Tunnel method: HTTP CONNECT (default), or a POST whose request and response bodies carry the connection.",
      ),
    targetHost: destinationHost.describe("Host that the proxy connects to."),
    targetPort: port.describe("Port that the proxy connects to."),
  },
  { named: "Tunnel" },
);

const proxyProtocol = fields(
  {
    version: z
      .enum(["V1", "V2"])
      .optional()
      .describe("V1 (default) is the text format. V2 is the binary format."),
  },
  { named: "ProxyProtocol" },
);

const trafficPolicy = fields(
  {
    ...policySections,
    tunnel: tunnel
      .optional()
      .describe(
        "Tunnels opaque connections, including apps' own TLS, through a forward proxy to another host. HTTP requests that the agent parses are not tunnelled.",
      ),
    proxyProtocol: proxyProtocol
      .optional()
      .describe(
        "Sends the client's address to endpoints with the PROXY protocol, before any TLS handshake. The endpoints must expect it. Each request then uses its own connection.",
      ),
    portLevelSettings: list(portPolicy)
      .check(
        across((ports, report) => {
          const numbers = ports.map((p) => p.port.number);
          numbers.forEach((number, i) => {
            if (numbers.indexOf(number) !== i)
              report(`is declared twice: ${number}`, i, "port", "number");
          });
        }),
      )
      .optional()
      .describe(
        "Replaces the whole policy for individual ports. Sections that a port omits use their defaults and are not inherited.",
      ),
  },
  { named: "TrafficPolicy", notYet },
).check(
  hasSetting(),
  across((policy, report) => {
    if (policy.proxyProtocol !== undefined && policy.tunnel !== undefined)
      report("must have only one of tunnel, proxyProtocol");
  }),
);

export const destinationRuleSpec = fields({
  host: wildcardHost
    .refine((host) => !isAddress(host), {
      error: "must be the host name of a service, not an address",
    })
    .describe(
      "Service that the rule is for. A short name is looked up in this resource's namespace.",
    ),
  trafficPolicy: trafficPolicy
    .optional()
    .describe("Applies to all endpoints. A subset's policy overrides it section by section."),
  subsets: list(
    fields({
      name: subsetName.describe("Name by which VirtualServices refer to the subset."),
      labels: labels
        .meta({ refersTo: "endpointLabel" })
        .optional()
        .describe("Labels that an endpoint must have to be in the subset. Default: all endpoints."),
      trafficPolicy: trafficPolicy.optional().describe("Overrides the rule's own policy."),
    }),
  )
    .check(uniqueNames)
    .optional()
    .describe("Named groups of endpoints selected by label, for example versions."),
  workloadSelector: fields({
    matchLabels: labels.optional().describe("The client must have all of these labels."),
  })
    .optional()
    .describe(
      "Restricts the rule to these client workloads in its own namespace. For them it precedes the other rules for the same host. Default: all clients.",
    ),
  exportTo: ruleExportedTo
    .meta({ refersTo: "namespace" })
    .optional()
    .describe(
      'Namespaces whose workloads the rule applies to: names, `"."` for its own, or `"*"` for all (default).',
    ),
});

export type DestinationRuleSpec = z.infer<typeof destinationRuleSpec>;
export type TrafficPolicySpec = z.infer<typeof trafficPolicy>;

export const destinationRuleSchema = {
  spec: destinationRuleSpec,
  description:
    "Defines the subsets of a service, and load balancing, limits and outlier detection for its endpoints. The client's agent applies it. Rules for the same host, namespace and `exportTo` are merged: subsets are combined, and the first traffic policy wins (docs/reference/precedence.md).",
  example: "canary.yaml",
};
