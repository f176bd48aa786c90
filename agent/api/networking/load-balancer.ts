// How a DestinationRule has an endpoint picked: Istio's LoadBalancerSettings.
// https://istio.io/latest/docs/reference/config/networking/destination-rule/#LoadBalancerSettings
import * as z from "zod";
import {
  across,
  atLeast,
  duration,
  durationOrZero,
  fields,
  list,
  locality,
  localityPattern,
  nonEmpty,
  nonEmptyList,
  percentValue,
} from "../schema/schema-parts.ts";

const FIELD_NAME = /^[!#$%&'*+\-.^_`|~0-9A-Za-z]{1,128}$/;
/** What may stand in a Set-Cookie without ending the attribute or the line (RFC 6265 4.1.1). */
const COOKIE_TEXT = /^[\x20-\x3a\x3c-\x7e]*$/;
const cookieText = z
  .string()
  .max(1024)
  .regex(COOKIE_TEXT, { error: "must be printable ASCII without `;`" });

const httpCookie = fields(
  {
    name: z
      .string()
      .regex(FIELD_NAME, { error: "must be the name of a cookie" })
      .describe("Name of the cookie."),
    path: cookieText.optional().describe("Path of a cookie that the agent sets."),
    ttl: durationOrZero
      .optional()
      .describe(
        "The agent gives a client without the cookie one that lives so long; `0s`: until the browser ends. Default: it gives none.",
      ),
    attributes: list(
      fields({
        name: cookieText.min(1).describe("Name of the attribute, such as `SameSite`."),
        value: cookieText.optional().describe("Its value. Default: none, as `Secure` is written."),
      }),
    )
      .optional()
      .describe("Further attributes of a cookie that the agent sets. `HttpOnly` always is one."),
  },
  { named: "HttpCookie" },
);

const hashTableSize = atLeast(0)
  .optional()
  .describe(
    "Least number of parts that keys are told apart by: at least 16384, and at most 1048576, which takes 4 MiB of each data thread for each caller.",
  );

const consistentHash = fields(
  {
    httpHeaderName: z
      .string()
      .regex(FIELD_NAME, { error: "must be the name of a header" })
      .optional()
      .describe("By the value of this request header; a request without it goes anywhere."),
    httpCookie: httpCookie.optional().describe("By the value of this cookie."),
    httpQueryParameterName: nonEmpty
      .optional()
      .describe(
        "By the value, as sent, of the first parameter of this name in the request's query; a request without it goes anywhere.",
      ),
    useSourceIp: z
      .literal(true, { error: "must be true, or left out" })
      .optional()
      .describe(
        "By the caller's address: of an HTTP request, a TCP connection or a flow of UDP datagrams. At a gateway behind trusted proxies it is the one that they tell of each request. A program that calls from the loopback address, as all do that call a virtual IP, counts with its host's first address.",
      ),
    ringHash: fields({ minimumRingSize: hashTableSize })
      .optional()
      .describe(
        "How keys are spread. Agents do it alike under every name: an endpoint that leaves or comes moves no key but those that it has.",
      ),
    maglev: fields({ tableSize: hashTableSize }).optional().describe("The same as `ringHash`."),
    minimumRingSize: hashTableSize.describe("The older name of `ringHash.minimumRingSize`."),
  },
  { named: "ConsistentHash" },
).check(
  across((given, report) => {
    const { httpHeaderName, httpCookie, httpQueryParameterName, useSourceIp } = given;
    const keys = [httpHeaderName, httpCookie, httpQueryParameterName, useSourceIp];
    if (keys.filter((key) => key !== undefined).length !== 1)
      report(
        "must have exactly one of httpHeaderName, httpCookie, httpQueryParameterName, useSourceIp",
      );
    if (given.ringHash !== undefined && given.maglev !== undefined)
      report("must not be there beside ringHash", "maglev");
  }),
);

const warmup = fields({
  duration: duration.describe("How long a new endpoint is spared."),
  minimumPercent: percentValue
    .optional()
    .describe("Share of its weight that it begins with. Default 10."),
  aggression: z
    .number()
    .min(0, { error: "must not be negative" })
    .optional()
    .describe("Above 1 its share grows fast at first, below 1 late. Default 1: evenly."),
});

const failover = nonEmptyList(
  fields({
    from: locality.describe("Region of callers."),
    to: locality.describe("Region that takes their traffic when their own cannot."),
  }),
)
  .optional()
  .describe("Which region comes next. Default: any.");

const zoneAwareLbSetting = fields({
  enabled: z.boolean().optional().describe("False: no endpoint is preferred. Default true."),
  minClusterSize: atLeast(1)
    .optional()
    .describe(
      "Endpoints that the caller's region must have. With fewer, zones do not count. Default 6.",
    ),
  failover,
  failoverPriority: nonEmptyList(nonEmpty)
    .optional()
    .describe(
      "Labels that near endpoints have in common with the caller, or `NAME=VALUE`, the most important first, in the place of the region.",
    ),
}).check(
  across((given, report) => {
    if (given.failover !== undefined && given.failoverPriority !== undefined)
      report("must have only one of failover, failoverPriority");
  }),
);

const localityLbSetting = fields({
  enabled: z.boolean().optional().describe("False: no endpoint is preferred. Default true."),
  distribute: nonEmptyList(
    fields({
      from: localityPattern.describe("Where callers are. The first that holds decides."),
      to: z
        .record(localityPattern, atLeast(0))
        .check(
          across((shares, report) => {
            const total = Object.values(shares).reduce((sum, one) => sum + one, 0);
            if (total !== 100) report(`must be 100 together, not ${total}`);
          }),
        )
        .describe("Share of their traffic, in percent, for each place; others get nothing."),
    }),
  )
    .optional()
    .describe("Shares for places, instead of preferring the nearest."),
  failover,
  failoverPriority: nonEmptyList(nonEmpty)
    .optional()
    .describe(
      "Labels that near endpoints have in common with the caller, or `NAME=VALUE`, the most important first. Default: region, zone, subzone.",
    ),
}).check(
  across((given, report) => {
    const ways = [given.distribute, given.failover, given.failoverPriority];
    if (ways.filter((way) => way !== undefined).length > 1)
      report("must have only one of distribute, failover, failoverPriority");
  }),
);

export const loadBalancer = fields(
  {
    simple: z
      .enum(["UNSPECIFIED", "LEAST_CONN", "RANDOM", "PASSTHROUGH", "ROUND_ROBIN", "LEAST_REQUEST"])
      .optional()
      .describe(
        "LEAST_REQUEST (default; also UNSPECIFIED and the older name LEAST_CONN): the less busy of two at random. ROUND_ROBIN: in turn. RANDOM: any. PASSTHROUGH: the address that the client dialled; any endpoint for a virtual IP.",
      ),
    consistentHash: consistentHash
      .optional()
      .describe(
        "The same key goes to the same endpoint, from every agent, as long as that one is there and healthy; meanwhile the next best takes its keys, and nobody else's move.",
      ),
    localityLbSetting: localityLbSetting
      .optional()
      .describe(
        "Endpoints preferred for where they are. Default, with `outlierDetection`: those of the caller's subzone, zone or region, as long as at least five sevenths of them are healthy; others take what these cannot.",
      ),
    zoneAwareLbSetting: zoneAwareLbSetting
      .optional()
      .describe(
        "Callers stay in their zone as far as it has endpoints for all callers there; what is more goes to zones of the region that have room. Callers are counted by the endpoints of the first service that their Workload backs; without one, only the region counts.",
      ),
    warmup: warmup
      .optional()
      .describe(
        "An endpoint that comes gets its share of traffic little by little. For ROUND_ROBIN and LEAST_REQUEST.",
      ),
    warmupDurationSecs: duration.optional().describe("The older name of `warmup.duration`."),
  },
  { named: "LoadBalancer" },
).check(
  across((given, report) => {
    if (given.localityLbSetting !== undefined && given.zoneAwareLbSetting !== undefined)
      report("must not be there beside localityLbSetting", "zoneAwareLbSetting");
    if (given.simple !== undefined && given.consistentHash !== undefined)
      report("must not be there beside consistentHash", "simple");
  }),
);
