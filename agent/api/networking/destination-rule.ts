// networking.istio.io DestinationRule: subsets of a service, and how its endpoints are balanced, limited and ejected.
// https://istio.io/latest/docs/reference/config/networking/destination-rule/
import * as z from "zod";
import {
  across,
  atLeast,
  destinationHost,
  duration,
  durationOrZero,
  exportedTo,
  fields,
  labels,
  list,
  percentValue,
  port,
  subsetName,
  wholePercent,
  wildcardHost,
} from "../schema/schema-parts.ts";
import { clientTls } from "./client-tls.ts";
import { loadBalancer } from "./load-balancer.ts";

const tcpKeepalive = fields(
  {
    probes: atLeast(0)
      .optional()
      .describe(
        "Probes without an answer after which the connection is dead; at most 127. Default, and 0: the host's setting.",
      ),
    time: duration
      .optional()
      .describe("How long a connection is idle before the first probe; in whole seconds."),
    interval: duration.optional().describe("Time between probes; in whole seconds."),
  },
  { named: "TcpKeepalive" },
);

export const connectionPool = fields(
  {
    tcp: fields({
      maxConnections: atLeast(0)
        .optional()
        .describe("Connections to all endpoints together, per agent. Default, and 0: 2147483647."),
      connectTimeout: duration
        .optional()
        .describe("How long a connect may take, the mesh handshake included. Default 10s."),
      idleTimeout: durationOrZero
        .optional()
        .describe(
          "How long a TCP connection may stay without a byte in either direction; `0s`: as long as it likes. Default: `--tcp-idle-seconds` of the caller's agent. Also that of `http`, where it has none.",
        ),
      maxConnectionDuration: duration
        .optional()
        .describe(
          "How long a connection may live. A TCP connection is cut then; one that carries HTTP ends with the request at hand. Default: no bound.",
        ),
      tcpKeepalive: tcpKeepalive
        .optional()
        .describe(
          "Probes connections to endpoints without an agent; what it does not say is the host's setting. Default: none. Agents always probe each other, every second.",
        ),
    })
      .optional()
      .describe("For every connection."),
    http: fields({
      http1MaxPendingRequests: atLeast(0)
        .optional()
        .describe(
          "Requests that may wait for a connection; 503 beyond it. Default, and 0: 2147483647.",
        ),
      http2MaxRequests: atLeast(0)
        .optional()
        .describe(
          "Requests under way to all endpoints together, HTTP/1.1 too, per agent; 503 beyond it. Default, and 0: 2147483647.",
        ),
      maxRequestsPerConnection: atLeast(0)
        .optional()
        .describe(
          "Requests before a connection is closed; 1 switches keep-alive off. Default 0: unlimited.",
        ),
      maxRetries: atLeast(0)
        .optional()
        .describe(
          "Retries under way to all endpoints together, per agent. Default: as `retryBudget` says, which also takes its place where both are given.",
        ),
      idleTimeout: duration
        .optional()
        .describe("How long an unused connection is kept. Default 1h."),
      h2UpgradePolicy: z
        .enum(["DEFAULT", "DO_NOT_UPGRADE", "UPGRADE"])
        .optional()
        .describe(
          "UPGRADE: endpoints without an agent are asked in HTTP/2, whatever the client speaks. Default: as the port's protocol says. Apps behind an agent always get what their own port says.",
        ),
      useClientProtocol: z
        .boolean()
        .optional()
        .describe(
          "True: endpoints without an agent are asked in HTTP/2 by clients that speak it, in HTTP/1.1 by others, whatever else is said. Default false.",
        ),
      maxConcurrentStreams: atLeast(0)
        .optional()
        .describe(
          "Requests under way on one HTTP/2 connection to an endpoint without an agent; another is dialled beyond it. Default 0: about 100.",
        ),
      http2KeepAlive: fields({
        interval: duration.optional().describe("How often a PING is sent. Default: never."),
        timeout: duration
          .optional()
          .describe("The connection ends when its answer takes longer. Default 20s."),
      })
        .optional()
        .describe("Looks after HTTP/2 connections to endpoints without an agent."),
    })
      .optional()
      .describe("For HTTP requests."),
  },
  { named: "ConnectionPool" },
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
        "Answers 5xx (or failures) in a row that eject an endpoint; 0 switches it off. Default 5.",
      ),
    consecutiveErrors: atLeast(0)
      .optional()
      .describe("Ignored, as in Istio: `consecutive5xxErrors` decides."),
    consecutiveGatewayErrors: atLeast(0)
      .optional()
      .describe("Answers 502, 503, 504 (or failures) in a row that eject; 0, the default: off."),
    splitExternalLocalOriginErrors: z
      .boolean()
      .optional()
      .describe(
        "True: failures on the way (no connection, no answer in time, a reset) are counted by `consecutiveLocalOriginFailures`, and answers alone by the other two. Default false.",
      ),
    consecutiveLocalOriginFailures: atLeast(0)
      .optional()
      .describe(
        "Failures on the way in a row that eject, where they are counted apart. Default 5.",
      ),
    outlierDetectionHttpErrorCodes: list(httpStatus)
      .optional()
      .describe("Statuses that count as errors. Default: all 5xx."),
    interval: duration.optional().describe("How often ejections are looked over. Default 10s."),
    baseEjectionTime: duration
      .optional()
      .describe("How long an endpoint is out, times how often it was ejected. Default 30s."),
    maxEjectionPercent: wholePercent
      .optional()
      .describe(
        "Most endpoints that may be out at once. Default 10: of fewer than 10 endpoints none is ever ejected. 100 lets a single one be.",
      ),
    minHealthPercent: wholePercent
      .optional()
      .describe("Below this share of healthy endpoints all are used. Default 0."),
  },
  {
    named: "OutlierDetection",
  },
);

const policySections = {
  loadBalancer: loadBalancer.optional().describe("How an endpoint is picked."),
  connectionPool: connectionPool.optional().describe("Limits, held per agent over all threads."),
  outlierDetection: outlierDetection
    .optional()
    .describe(
      "When a failing endpoint is left out. Default: never; `{}` switches the defaults on.",
    ),
  tls: clientTls.optional().describe("How endpoints are dialled."),
};

const portPolicy = fields({
  port: fields({ number: port.describe("Port of the service.") }).describe(
    "The port that it holds for.",
  ),
  ...policySections,
});

const retryBudget = fields(
  {
    percent: percentValue
      .optional()
      .describe("Retries under way, in percent of all requests under way. Default 20."),
    minRetryConcurrency: atLeast(0)
      .optional()
      .describe("So many retries under way are always allowed. Default 3."),
    budgetInterval: durationOrZero
      .optional()
      .describe(
        "Requests that began within this time count for `percent` too, under way or not. Default 0s: only those under way.",
      ),
  },
  { named: "RetryBudget" },
);

const tunnel = fields(
  {
    protocol: z
      .enum(["CONNECT", "POST"])
      .optional()
      .describe(
        "How it is asked for: by HTTP's CONNECT, the default, or by a POST whose body and answer carry the connection.",
      ),
    targetHost: destinationHost.describe("Host that the proxy is to connect with."),
    targetPort: port.describe("Its port."),
  },
  { named: "Tunnel" },
);

const proxyProtocol = fields(
  {
    version: z.enum(["V1", "V2"]).optional().describe("V1, the default: as text. V2: in binary."),
  },
  { named: "ProxyProtocol" },
);

const trafficPolicy = fields(
  {
    ...policySections,
    tunnel: tunnel
      .optional()
      .describe(
        "For a forward proxy: opaque connections to it, TLS that apps speak too, go on to another host. Requests that agents read do not.",
      ),
    proxyProtocol: proxyProtocol
      .optional()
      .describe(
        "Endpoints are told where each client is, by the PROXY protocol, before TLS where they are asked by it, and must expect that. Requests then have a connection each.",
      ),
    retryBudget: retryBudget
      .optional()
      .describe(
        "How many retries may be under way to all endpoints together, per agent, so that they do not multiply an outage; ports cannot differ. Default: `{}`, unless `maxRetries` is set.",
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
        "Replaces the whole policy for single ports: sections a port does not name have their defaults there, not what stands above.",
      ),
  },
  { named: "TrafficPolicy" },
).check(
  across((policy, report) => {
    if (policy.proxyProtocol !== undefined && policy.tunnel !== undefined)
      report("must have only one of tunnel, proxyProtocol");
  }),
);

export const destinationRuleSpec = fields(
  {
    host: wildcardHost.describe(
      "Service that the rule is for. A short name is looked up in this resource's namespace.",
    ),
    trafficPolicy: trafficPolicy
      .optional()
      .describe("Holds for all endpoints; a subset's own policy overrides it section by section."),
    subsets: list(
      fields({
        name: subsetName.describe("What VirtualServices call it."),
        labels: labels
          .optional()
          .describe("Labels an endpoint must have to belong to it. Default: all endpoints."),
        trafficPolicy: trafficPolicy.optional().describe("Overrides the rule's own policy."),
      }),
    )
      .check(
        across((subsets, report) => {
          const names = subsets.map((s) => s.name);
          names.forEach((name, i) => {
            if (names.indexOf(name) !== i) report(`is named twice: \`${name}\``, i, "name");
          });
        }),
      )
      .optional()
      .describe("Named parts of the service, chosen by label: its versions, say."),
    workloadSelector: fields({
      matchLabels: labels.optional().describe("All of these labels must be the caller's."),
    })
      .optional()
      .describe(
        "Workloads of its own namespace whose calls it is for, and for these in the place of every other rule. Default: all callers.",
      ),
    exportTo: exportedTo
      .optional()
      .describe(
        'Namespaces whose workloads it holds for: names, `"."` for its own, `"*"` for all, the default. In its own it always holds.',
      ),
  },
  { notYet: {} },
);

export type DestinationRuleSpec = z.infer<typeof destinationRuleSpec>;
export type TrafficPolicySpec = z.infer<typeof trafficPolicy>;
