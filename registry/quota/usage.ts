// Lists the use of mesh-wide limits. Keys name end users and their addresses, so they need the tap
// role of the limit's namespace, as single requests do.
import type { QuotaRow, QuotasResponse } from "#agent/api/operator/quotas.ts";
import { mayTap, type Role } from "#agent/api/operator/roles.ts";
import type { Bucket } from "./bucket.ts";
import type { Ledger } from "./ledger.ts";
import type { DescribedLimit } from "./mesh-limits.ts";

/** The matching limits share these rows equally. */
const ROWS_MAX = 2_000;

/** `limit` and `consumer` are texts that the name must contain. */
export interface UsageQuery {
  readonly limit?: string | undefined;
  readonly consumer?: string | undefined;
  readonly roles: readonly Role[];
}

export function usageOf(
  ledger: Ledger,
  limits: ReadonlyMap<string, DescribedLimit>,
  { limit: wanted = "", consumer = "", roles }: UsageQuery,
  nowMs: number,
): QuotasResponse {
  const byLimit = Map.groupBy(ledger.buckets(), ({ limit }) => limit.name);
  const matching = [...limits].filter(([name]) => name.includes(wanted));
  const rowsMax = Math.floor(ROWS_MAX / matching.length);
  const notes = new Set<string>();
  const rows = matching.flatMap(([name, limit]): QuotaRow[] => {
    const [namespace = ""] = name.split("/");
    const isHidden = limit.isKeyed && !mayTap(roles, namespace);
    if (isHidden)
      notes.add(`The names of consumers in ${namespace} need the role tap:${namespace}.`);
    const nameOf = ({ key }: Bucket): string => (isHidden ? "(hidden)" : key || "(all)");
    const found = (byLimit.get(name) ?? []).filter((one) => nameOf(one).includes(consumer));
    if (found.length > rowsMax)
      notes.add(
        `${name} has ${found.length - rowsMax} more consumers: find one with \`meshctl policy quota --consumer\`.`,
      );
    const about = { limit: name, rate: limit.rate, isDryRun: limit.isDryRun };
    if (found.length === 0 && consumer === "")
      return [{ ...about, consumer: "(unused)", ...figuresOf(undefined, limit, nowMs) }];
    return found
      .sort((a, b) => b.fullAt - b.leased - (a.fullAt - a.leased))
      .slice(0, rowsMax)
      .map((one) => ({ ...about, consumer: nameOf(one), ...figuresOf(one, limit, nowMs) }));
  });
  return { rows, notes: [...notes] };
}

function figuresOf(
  bucket: Bucket | undefined,
  { burst, tokensPerMs }: DescribedLimit,
  nowMs: number,
) {
  const remaining = Math.min(
    burst,
    bucket === undefined ? burst : bucket.remaining(nowMs) + bucket.leased,
  );
  return {
    used: burst - remaining,
    remaining,
    tokensPerSecond: Math.round(10 * (bucket?.tokensPerSecond(nowMs) ?? 0)) / 10,
    denied: bucket?.denied ?? 0,
    hosts: bucket?.hosts ?? 0,
    fullInMs: Math.round((burst - remaining) / tokensPerMs),
  };
}
