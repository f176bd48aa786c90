// Schema of Istio's LoadBalancerSettings in a DestinationRule.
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
  uniqueNames,
} from "#agent/api/schema/schema-parts.ts";

const FIELD_NAME = /^[!#$%&'*+\-.^_`|~0-9A-Za-z]{1,128}$/;
/** Characters that cannot end a Set-Cookie attribute or line (RFC 6265 4.1.1). */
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
        "Lifetime of the cookie that the agent sets for a client without one. `0s` sets a session cookie. Default: no cookie is set.",
      ),
    attributes: list(
      fields({
        name: cookieText.min(1).describe("Name of the attribute, such as `SameSite`."),
        value: cookieText
          .optional()
          .describe("Value of the attribute. Default: none, as for `Secure`."),
      }),
    )
      .check(uniqueNames)
      .optional()
      .describe("Further attributes of a cookie that the agent sets. `HttpOnly` is always set."),
  },
  { named: "HttpCookie" },
);

const hashTableSize = atLeast(0)
  .optional()
  .describe(
    "Minimum number of hash table entries. The table has between 16384 and 1048576. A larger table takes no memory, but its picks are cached less often.",
  );

const MAGLEV_SIZE_LIMIT = 5_000_011;

function isMaglevSize(size: number): boolean {
  if (size < 2 || size >= MAGLEV_SIZE_LIMIT) return false;
  for (let factor = 2; factor * factor <= size; factor++) if (size % factor === 0) return false;
  return true;
}

const consistentHash = fields(
  {
    httpHeaderName: z
      .string()
      .regex(FIELD_NAME, { error: "must be the name of a header" })
      .optional()
      .describe(
        "Hashes the value of this request header. A request without it goes to any endpoint.",
      ),
    httpCookie: httpCookie.optional().describe("Hashes the value of this cookie."),
    httpQueryParameterName: nonEmpty
      .optional()
      .describe(
        "Hashes the undecoded value of the first query parameter with this name. A request without it goes to any endpoint.",
      ),
    useSourceIp: z
      .literal(true, { error: "must be true, or left out" })
      .optional()
      .describe(
        "Hashes the client address of an HTTP request, TCP connection or UDP flow. A gateway behind trusted proxies uses the address that they report for each request. A loopback client is hashed by its host's first address.",
      ),
    ringHash: fields({ minimumRingSize: hashTableSize })
      .optional()
      .describe(
        "Hash table settings. Agents use one algorithm for `ringHash` and `maglev`. Adding or removing an endpoint moves only that endpoint's keys.",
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
      report("must not be set together with ringHash", "maglev");
    else if (given.maglev !== undefined && !isMaglevSize(given.maglev.tableSize ?? 0))
      report(`must be a prime below ${MAGLEV_SIZE_LIMIT}, such as 65537`, "maglev", "tableSize");
    if (given.minimumRingSize && (given.ringHash ?? given.maglev) !== undefined)
      report("must not be set together with ringHash or maglev", "minimumRingSize");
  }),
);

const warmup = fields({
  duration: duration.describe("Duration of a new endpoint's slow start."),
  minimumPercent: percentValue
    .optional()
    .describe("Initial percentage of the endpoint's weight. Default 10."),
  aggression: z
    .number()
    .positive({ error: "must be above 0" })
    .optional()
    .describe(
      "Shape of the ramp. Above 1 the share grows early, and below 1 late. Default 1: linear.",
    ),
});

const failover = nonEmptyList(
  fields({
    from: locality.describe("Region of the clients."),
    to: locality.describe(
      "Region that receives their traffic when their own region is unavailable.",
    ),
  }).check(
    across((regions, report) => {
      for (const name of ["from", "to"] as const)
        if (regions[name].includes("/")) report("must be a region, without a zone", name);
      if (regions.from === regions.to) report("must differ from `from`", "to");
    }),
  ),
)
  .optional()
  .describe("Failover order between regions. Default: any region.");

const zoneAwareLbSetting = fields({
  enabled: z.boolean().optional().describe("False disables the zone preference. Default true."),
  minClusterSize: atLeast(1)
    .optional()
    .describe(
      "Minimum number of endpoints in the client's region. With fewer, zones are ignored. Default 6.",
    ),
  failover,
  failoverPriority: nonEmptyList(nonEmpty)
    .optional()
    .describe(
      "Labels that preferred endpoints share with the client, or `NAME=VALUE`, most important first. They replace the region.",
    ),
}).check(
  across((given, report) => {
    if (given.failover !== undefined && given.failoverPriority !== undefined)
      report("must have only one of failover, failoverPriority");
    given.failoverPriority?.forEach((label, i) => {
      if (/^topology\.(?:kubernetes\.io\/(?:region|zone)|istio\.io\/subzone)$/.test(label))
        report(
          "must not be a region or zone, which this setting already prefers",
          "failoverPriority",
          i,
        );
    });
  }),
);

const localityLbSetting = fields({
  enabled: z.boolean().optional().describe("False disables the locality preference. Default true."),
  distribute: nonEmptyList(
    fields({
      from: localityPattern.describe("Locality of the clients. The first matching entry applies."),
      to: z
        .record(localityPattern, atLeast(1))
        .check(
          across((shares, report) => {
            const total = Object.values(shares).reduce((sum, one) => sum + one, 0);
            if (total !== 100) report(`must be 100 together, not ${total}`);
          }),
        )
        .describe("Percentage of their traffic for each locality. Other localities get none."),
    }),
  )
    .optional()
    .describe(
      "Distributes traffic by fixed locality weights instead of preferring the nearest endpoints.",
    ),
  failover,
  failoverPriority: nonEmptyList(nonEmpty)
    .optional()
    .describe(
      "Labels that preferred endpoints share with the client, or `NAME=VALUE`, most important first. Default: region, zone, subzone.",
    ),
}).check(
  across((given, report) => {
    const ways = [given.distribute, given.failover, given.failoverPriority];
    if (ways.filter((way) => way !== undefined).length > 1)
      report("must have only one of distribute, failover, failoverPriority");
    // After sorting, a locality is next to one that it contains.
    const prefixes = (given.distribute ?? [])
      .map(({ from }) => `${from}/`.replace("*/", ""))
      .sort();
    if (prefixes.some((prefix, i) => prefixes[i + 1]?.startsWith(prefix)))
      report("has `from` localities that overlap: give each client one entry", "distribute");
  }),
);

export const loadBalancer = fields(
  {
    simple: z
      .enum(["UNSPECIFIED", "LEAST_CONN", "RANDOM", "PASSTHROUGH", "ROUND_ROBIN", "LEAST_REQUEST"])
      .optional()
      .describe(
        "LEAST_REQUEST (default, also UNSPECIFIED and the older LEAST_CONN): the less busy of two random endpoints. ROUND_ROBIN: each endpoint in turn. RANDOM: a random endpoint. PASSTHROUGH: the address that the client dialled, or any endpoint for a virtual IP.",
      ),
    consistentHash: consistentHash
      .optional()
      .describe(
        "Every agent sends the same key to the same endpoint, as long as it exists and is healthy. Otherwise its keys move to the next best endpoint, and no other keys move.",
      ),
    localityLbSetting: localityLbSetting
      .optional()
      .describe(
        "Locality-aware load balancing. With `outlierDetection`, the default prefers the client's subzone, zone or region while at least five sevenths of its endpoints are healthy. The remaining traffic spills over to other localities.",
      ),
    zoneAwareLbSetting: zoneAwareLbSetting
      .optional()
      .describe(
        "Keeps traffic in the client's zone as far as the zone has enough endpoints for its clients. The excess goes to zones of the region with spare capacity. Clients are counted by the endpoints of the first service that their Workload backs. Without such a service, only the region is considered.",
      ),
    warmup: warmup
      .optional()
      .describe(
        "Slow start: a new endpoint's share of traffic grows gradually. For ROUND_ROBIN and LEAST_REQUEST.",
      ),
    warmupDurationSecs: duration.optional().describe("The older name of `warmup.duration`."),
  },
  { named: "LoadBalancer", notYet: { backendUtilization: "write `simple: LEAST_REQUEST`" } },
).check(
  across((given, report) => {
    if (given.localityLbSetting !== undefined && given.zoneAwareLbSetting !== undefined)
      report("must not be set together with localityLbSetting", "zoneAwareLbSetting");
    if (given.simple !== undefined && given.consistentHash !== undefined)
      report("must not be set together with consistentHash", "simple");
  }),
);
