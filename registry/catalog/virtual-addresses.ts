// Allocates stable virtual IPs. Each service gets one index, which maps to an address in
// 240.240.0.0/16 and one in 2001:2::/48. A removed service's index stays reserved for a day,
// because clients and resolvers may have cached it. If the service returns, it gets the same index.
// A ServiceEntry's index stays reserved for as long as it is among the released addresses.
import type { ReleasedAddress } from "#agent/api/session/session.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { isSameJson } from "#agent/base/same-json.ts";

export const REUSE_AFTER_MS = 86_400_000;
/**
 * 0.0 and 255.255 are unused, because some stacks treat them as network and broadcast addresses.
 * 255.254 is the source address that apps see when the client's cannot be preserved
 * (agent/redirect/plan/rules.ts).
 */
export const VIRTUAL_ADDRESSES_MAX = 65_533;
/** The newest are kept. No time limits them, because nginx keeps an address until it reloads. */
export const RELEASED_ADDRESSES_MAX = 1_000;

export interface Reservation {
  readonly service: string;
  readonly index: number;
  readonly freedAtMs?: number;
  /**
   * The discovery source of the service. Absent: a resource declared it.
   */
  readonly source?: string;
  /** Set if the address passes through once it is freed. See ReleasedAddress. */
  readonly encryptedPorts?: readonly number[];
}

export interface VirtualIpAllocation {
  readonly indexOf: ReadonlyMap<string, number>;
  /** The changed reservations. Store them with the change that caused them. */
  readonly changed: readonly Reservation[];
  /** Sorted by index. */
  readonly released: readonly ReleasedAddress[];
}

export const vip4Of = (index: number): string => `240.240.${index >> 8}.${index & 255}`;
export const vip6Of = (index: number): string => `2001:2::${index.toString(16)}`;

/**
 * Allocates an index for each service. Pure and deterministic. `sourceOf` returns undefined for a
 * declared service. `entryPorts` is the result of findEncryptedPorts().
 */
export function allocateVirtualIps(
  before: readonly Reservation[],
  services: Iterable<string>,
  nowMs: number,
  sourceOf: (service: string) => string | undefined = () => undefined,
  entryPorts: ReadonlyMap<string, readonly number[]> = new Map(),
): Result<VirtualIpAllocation, "exhausted"> {
  const inUse = (service: string, index: number): Reservation => {
    const source = sourceOf(service);
    const encryptedPorts = entryPorts.get(service);
    return {
      service,
      index,
      ...(source !== undefined && { source }),
      ...(encryptedPorts && { encryptedPorts }),
    };
  };
  const wanted = new Set(services);
  const indexOf = new Map<string, number>();
  const changed: Reservation[] = [];
  for (const reservation of before) {
    if (wanted.has(reservation.service)) {
      indexOf.set(reservation.service, reservation.index);
      const hasSamePorts = isSameJson(
        reservation.encryptedPorts,
        entryPorts.get(reservation.service),
      );
      if (reservation.freedAtMs !== undefined || !hasSamePorts)
        changed.push(inUse(reservation.service, reservation.index));
    } else if (reservation.freedAtMs === undefined) {
      changed.push({ ...reservation, freedAtMs: nowMs });
    }
  }
  const released = releasedAmong(
    before.filter(({ service }) => !wanted.has(service)),
    nowMs,
  );
  const kept = new Set([...wanted, ...released.map(({ host }) => host)]);
  const free = freeIndices(before, kept, nowMs);
  for (const service of [...wanted].filter((one) => !indexOf.has(one)).sort()) {
    const index = free.next().value;
    if (index === undefined) return err("exhausted");
    indexOf.set(service, index);
    changed.push(inUse(service, index));
  }
  return ok({ indexOf, changed, released });
}

const releasedAmong = (freed: readonly Reservation[], nowMs: number): ReleasedAddress[] =>
  freed
    .filter(({ encryptedPorts }) => encryptedPorts !== undefined)
    .sort((a, b) => (b.freedAtMs ?? nowMs) - (a.freedAtMs ?? nowMs) || a.index - b.index)
    .slice(0, RELEASED_ADDRESSES_MAX)
    .sort((a, b) => a.index - b.index)
    .map(({ service, index, encryptedPorts = [] }) => ({
      host: service,
      vip4: vip4Of(index),
      vip6: vip6Of(index),
      encryptedPorts,
    }));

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
