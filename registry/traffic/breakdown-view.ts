// Builds the figures by version, endpoint and route from the rows of all config servers. An agent
// sends each increment to one server, so the servers' sums add up.
import * as z from "zod";
import { breakdownKey } from "#agent/api/messages/edge-report.ts";
import type { BreakdownRow, BreakdownView } from "#agent/api/session/breakdown.ts";
import type { MeshIndex } from "#registry/model/mesh-index.ts";
import { fitting, type OtherServers } from "#registry/peers/other-servers.ts";
import { type BreakdownHistory, endpointsByName, ROWS_MAX, rowId } from "./breakdown-history.ts";
import { callsOf, figuresOf, rateHealth } from "./edge-figures.ts";
import { coveredSeconds, FIELD, FIELDS, type Window } from "./edge-record.ts";
import { dense, sparse, sparseSum, windowShape } from "./traffic-share.ts";

/** Without `service`, it selects the versions of all services. */
export const breakdownQuery = z.strictObject({
  window: windowShape,
  service: breakdownKey.shape.service.optional(),
});
type Query = { readonly window: Window; readonly service?: string | undefined };

const breakdownShare = z.object({
  rows: z.array(z.object({ key: breakdownKey, sum: sparseSum })).max(ROWS_MAX),
  isCut: z.boolean(),
});
type Share = z.infer<typeof breakdownShare>;

const CUT =
  "Some versions, endpoints or routes may be missing, because a config server has reached its limit of rows.";

/** This server's rows with traffic in the window. */
export function breakdownShareOf(history: BreakdownHistory, { window, service }: Query): Share {
  const sum = new Float64Array(FIELDS);
  const all = [...history.rows]
    .filter(({ key }) => (service === undefined ? key.by === "version" : key.service === service))
    .map(({ key, record }) => {
      record.sum(sum.fill(0), window);
      return { key, sum: sparse(sum) };
    })
    .filter((row) => row.sum.length > 0);
  const rows = fitting(all);
  return {
    rows,
    isCut: rows.length < all.length || history.droppedAtMs >= window.firstSlot * window.slotMs,
  };
}

/** Never rejects. `missing` names each server that did not respond. */
export async function readBreakdown(
  history: BreakdownHistory,
  others: OtherServers,
  facts: MeshIndex,
  query: Query,
  sinceMs: Promise<number>,
): Promise<BreakdownView> {
  const { firstSlot, endSlot, slotMs } = query.window;
  const { shares, missing } = await others.query({
    topic: "breakdown",
    body: query,
    schema: breakdownShare,
    sinceMs: firstSlot * slotMs,
  });
  const all = [breakdownShareOf(history, query), ...shares.map(({ share }) => share)];
  const windowSeconds = ((endSlot - firstSlot) * slotMs) / 1_000;
  const tables = Map.groupBy(
    all.flatMap(({ rows }) => rows),
    ({ key }) => `${key.service} ${key.by}`,
  );
  const seconds = coveredSeconds(query.window, await sinceMs) || windowSeconds;
  const rows = [...tables.values()].flatMap((table) => rowsOf(table, facts, seconds));
  rows.sort((a, b) => (rowId(a) < rowId(b) ? -1 : 1));
  return {
    windowSeconds,
    rows,
    missing: all.some(({ isCut }) => isCut) ? [...missing, CUT] : missing,
  };
}

/** A pool opens no connections, so its responses count too. */
const weightOf = (sum: Float64Array): number => callsOf(sum) + (sum[FIELD.responses] ?? 0);

/** `table` has all servers' rows of one service and dimension. */
function rowsOf(table: Share["rows"], facts: MeshIndex, windowSeconds: number): BreakdownRow[] {
  const named = new Map<
    string,
    { key: Share["rows"][number]["key"]; sum: Float64Array<ArrayBuffer> }
  >();
  for (const { key, sum } of table)
    named.set(key.name, { key, sum: dense(sum, named.get(key.name)?.sum) });
  const total = named.values().reduce((calls, { sum }) => calls + weightOf(sum), 0);
  return [...named.values()].map(({ key, sum }) => {
    const endpoint =
      key.by === "endpoint"
        ? endpointsByName(facts.endpointsOf(key.service)).get(key.name)
        : undefined;
    return {
      ...key,
      host: endpoint?.host,
      version: endpoint?.labels["version"],
      share: total === 0 ? 0 : weightOf(sum) / total,
      health: rateHealth(sum),
      figures: figuresOf(sum, windowSeconds),
    };
  });
}
