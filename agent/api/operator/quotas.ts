// The use of mesh-wide rate limits, for `meshctl policy quota` and the dashboard.
import * as z from "zod";
import type { Parsed } from "#agent/api/messages/parsed.ts";

const figure = z.number().min(0);

export const quotasResponse = z.object({
  /** By limit, and then the most used first. */
  rows: z.array(
    z.object({
      /** `NAMESPACE/RATELIMIT:LIMIT` */
      limit: z.string(),
      /** As in the policy: "1000/30d". */
      rate: z.string(),
      isDryRun: z.boolean(),
      /** The bucket's key, with a header's value as its hash. Names in parentheses are not keys. */
      consumer: z.string(),
      /** Tokens missing from the full bucket, including those that hosts hold. */
      used: figure,
      remaining: figure,
      /** The average of the last seconds. */
      tokensPerSecond: figure,
      /** Requests over the limit, since the current leader has tracked this bucket. */
      denied: figure,
      /** Hosts that have recently requested tokens. */
      hosts: figure,
      fullInMs: figure,
    }),
  ),
  /** Sentences about rows that are omitted or hidden. */
  notes: z.array(z.string()),
});
/** The response is 503 `quota_unavailable` while no server leads. */
export type QuotasResponse = Parsed<typeof quotasResponse>;

export type QuotaRow = QuotasResponse["rows"][number];
