// Allocates stable virtual IPs. Each service gets one index, which maps to an address in
// 240.240.0.0/16 and one in 2001:2::/48. A removed service's index stays reserved for a day,
// because clients and resolvers may have cached it. If the service returns, it gets the same index.
import { err, ok, type Result } from "#agent/base/result.ts";

export const REUSE_AFTER_MS = 86_400_000;
/**
 * 0.0 and 255.255 are unused, because some stacks treat them as network and broadcast addresses.
 * 255.254 is the source address that apps see when the client's cannot be preserved
 * (agent/redirect/plan/rules.ts).
 */
export const VIRTUAL_ADDRESSES_MAX = 65_533;

export interface Reservation {
  readonly service: string;
  readonly index: number;
  readonly freedAtMs?: number;
  /**
   * The discovery source of the service. Absent: a resource declared it.
   */
  readonly source?: string;
}

export interface VirtualIpAllocation {
  readonly indexOf: ReadonlyMap<string, number>;
  /** The changed reservations. Store them with the change that caused them. */
  readonly changed: readonly Reservation[];
}

export const vip4Of = (index: number): string => `240.240.${index >> 8}.${index & 255}`;
export const vip6Of = (index: number): string => `2001:2::${index.toString(16)}`;

/**
 * Allocates an index for each service. Pure and deterministic. `sourceOf` returns undefined for a
 * declared service.
 */
export function allocateVirtualIps(
  before: readonly Reservation[],
  services: Iterable<string>,
  nowMs: number,
  sourceOf: (service: string) => string | undefined = () => undefined,
): Result<VirtualIpAllocation, "exhausted"> {
  const inUse = (service: string, index: number): Reservation => {
    const source = sourceOf(service);
    return source === undefined ? { service, index } : { service, index, source };
  };
  const wanted = new Set(services);
  const indexOf = new Map<string, number>();
  const changed: Reservation[] = [];
  for (const reservation of before) {
    if (wanted.has(reservation.service)) {
      indexOf.set(reservation.service, reservation.index);
      if (reservation.freedAtMs !== undefined)
        changed.push(inUse(reservation.service, reservation.index));
    } else if (reservation.freedAtMs === undefined) {
      changed.push({ ...reservation, freedAtMs: nowMs });
    }
  }
  const free = freeIndices(before, wanted, nowMs);
  for (const service of [...wanted].filter((one) => !indexOf.has(one)).sort()) {
    const index = free.next().value;
    if (index === undefined) return err("exhausted");
    indexOf.set(service, index);
    changed.push(inUse(service, index));
  }
  return ok({ indexOf, changed });
}

/** Yields never-used indices first, then those that have been free the longest. */
function* freeIndices(
  before: readonly Reservation[],
  wanted: ReadonlySet<string>,
  nowMs: number,
): Generator<number, undefined> {
  let highest = 0;
  for (const { index } of before) highest = Math.max(highest, index);
  while (highest < VIRTUAL_ADDRESSES_MAX) yield ++highest;
  const reusable = before
    .filter(
      ({ service, freedAtMs }) =>
        !wanted.has(service) && freedAtMs !== undefined && nowMs - freedAtMs >= REUSE_AFTER_MS,
    )
    .sort((a, b) => (a.freedAtMs ?? 0) - (b.freedAtMs ?? 0));
  for (const { index } of reusable) yield index;
  return undefined;
}
