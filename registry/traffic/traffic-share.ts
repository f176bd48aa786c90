// The format in which a server sends its share of the traffic to another server
// (docs/design/config-server.md). Every string, list and number is bounded, and unknown fields are
// dropped.

import * as z from "zod";
import { countedFault, edgeSample } from "#agent/api/messages/edge-report.ts";
import { interleave } from "#agent/base/interleave.ts";
import { fitting } from "#registry/peers/other-servers.ts";
import { EDGES_MAX, type EdgeHistory } from "./edge-history.ts";
import {
  FAILED_RESPONSES_MAX,
  FIELD,
  FIELDS,
  FINE_WINDOW_MS_MAX,
  MINUTE_MS,
  MINUTES,
  SLOT_MS,
  type SummedEdge,
  type Window,
} from "./edge-record.ts";
import { BASELINES_MAX } from "./latency-baselines.ts";

/** The session limit of a server. */
export const SHARED_HOSTS_MAX = 10_000;

const amount = z.number().min(0).max(1e24);
export const hostName = z.string().min(1).max(253);
/** [field, amount], without the zeros. */
export const sparseSum = z
  .array(
    z.tuple([
      z
        .int()
        .min(0)
        .max(FIELDS - 1),
      amount,
    ]),
  )
  .max(FIELDS);
export const edgeFacts = edgeSample.pick({
  reporter: true,
  source: true,
  destination: true,
  service: true,
  protocol: true,
  security: true,
} as const);

const slot = z.int().min(0);
export const windowShape = z
  .strictObject({ slotMs: z.literal([SLOT_MS, MINUTE_MS]), firstSlot: slot, endSlot: slot })
  .refine(({ slotMs, firstSlot, endSlot }) => {
    const slotsMax = slotMs === SLOT_MS ? FINE_WINDOW_MS_MAX / SLOT_MS : MINUTES;
    return endSlot > firstSlot && endSlot - firstSlot <= slotsMax;
  });

export const trafficShare = z.object({
  edges: z
    .array(
      z.object({
        host: hostName,
        facts: edgeFacts,
        sum: sparseSum,
        failedResponses: z
          .array(edgeSample.shape.failedResponses.element)
          .max(FAILED_RESPONSES_MAX),
        faults: z.array(countedFault).max(FAILED_RESPONSES_MAX).readonly().optional(),
      }),
    )
    .max(EDGES_MAX),
  isCut: z.boolean(),
  connected: z.array(hostName).max(SHARED_HOSTS_MAX),
  omitted: amount,
  evicted: amount,
  refused: z
    .record(z.string().regex(/^[a-z][a-z_]{0,31}$/), amount)
    .refine((reasons) => Object.keys(reasons).length <= 16),
});
type TrafficShare = z.infer<typeof trafficShare>;

/** When a server's history begins, in Unix milliseconds. */
export const historyShare = z.object({ sinceMs: amount });

/** One minute of the whole mesh, by service. */
export const minuteShare = z.object({
  sums: z.array(z.tuple([edgeSample.shape.service, sparseSum])).max(4 * EDGES_MAX),
  /** The same by edge id, for the edges with responses. */
  edges: z.array(z.tuple([z.string().max(2_048), sparseSum])).max(BASELINES_MAX),
  isWhole: z.boolean(),
});

/** Latency buckets are most of a share, and four digits halve their size. */
export function sparse(sum: Float64Array): [number, number][] {
  const pairs: [number, number][] = [];
  sum.forEach((value, field) => {
    if (value > 0)
      pairs.push([field, field < FIELD.latencies ? value : Number(value.toPrecision(4))]);
  });
  return pairs;
}

export function dense(pairs: z.infer<typeof sparseSum>, sum = new Float64Array(FIELDS)) {
  for (const [field, value] of pairs) sum[field] = (sum[field] as number) + value;
  return sum;
}

/**
 * Edges with traffic come first, so truncation drops idle ones first. Hosts are interleaved, so one
 * host cannot displace the others.
 */
export function trafficShareOf(
  history: EdgeHistory,
  connected: string[],
  window: Window,
  omitsFaults = false,
): TrafficShare {
  const sum = new Float64Array(FIELDS);
  const all = [...history.records].map((record) => {
    record.sum(sum.fill(0), window);
    const answers = record
      .failedResponsesSince(window.firstSlot * window.slotMs)
      .map(({ status, flags, count }) => ({ status, flags, count }));
    const { host, facts } = record;
    const faults = omitsFaults ? [] : record.faultsIn(window);
    return {
      host,
      facts,
      sum: sparse(sum),
      failedResponses: answers,
      ...(faults.length > 0 && { faults }),
    };
  });
  const busy = all.filter(({ sum }) => sum.length > 0);
  const interleaved = interleave([...Map.groupBy(busy, ({ host }) => host).values()]);
  const edges = fitting([...interleaved, ...all.filter(({ sum }) => sum.length === 0)]);
  const isCut = edges.length < busy.length;
  const { omitted, evicted, refused } = history;
  return { edges, isCut, connected, omitted, evicted, refused };
}

/** These records cover only the window that was queried. */
export const summedEdgesOf = ({ edges }: TrafficShare): SummedEdge[] =>
  edges.map(({ host, facts, sum, failedResponses: answers, faults = [] }) => ({
    host,
    facts,
    sum: (into) => void dense(sum, into as Float64Array<ArrayBuffer>),
    failedResponsesSince: () => answers,
    faultsIn: () => faults,
  }));
