// Zone-aware routing, as in Envoy. A client stays in its zone as far as that zone has capacity for
// all its clients, so no endpoint gets more than its share of the region's traffic.
// https://www.envoyproxy.io/docs/envoy/latest/intro/arch_overview/upstream/load_balancing/zone_aware

export interface ZoneShare {
  readonly weight: number;
  /** Indexes into the list of endpoints. */
  readonly positions: readonly number[];
}

/**
 * Returns the zones' weights by priority level: the preferred zones, then those that take the
 * overflow. `zones` has the endpoint positions by zone, and `callers` the zone of each instance of
 * this client. Returns undefined if zones make no difference, for example if this zone has no
 * endpoint or no known client.
 */
export function sharesByZone(
  here: string,
  zones: ReadonlyMap<string, readonly number[]>,
  callers: readonly string[],
): readonly (readonly ZoneShare[])[] | undefined {
  const own = zones.get(here);
  if (own === undefined || zones.size < 2 || !callers.includes(here)) return undefined;
  const total = [...zones.values()].reduce((sum, { length }) => sum + length, 0);
  const capacityIn = (zone: string): number => (zones.get(zone)?.length ?? 0) / total;
  const demandIn = (zone: string): number =>
    callers.filter((one) => one === zone).length / callers.length;
  const staying = Math.min(1, capacityIn(here) / demandIn(here));
  const others = [...zones]
    .filter(([zone]) => zone !== here)
    .map(([zone, positions]) => ({
      spare: Math.max(0, capacityIn(zone) - demandIn(zone)),
      positions,
    }));
  const spare = others.reduce((sum, one) => sum + one.spare, 0);
  const weightOf = (one: { readonly spare: number }): number =>
    spare === 0 ? 0 : ((1 - staying) * one.spare) / spare;
  const shares = others.map((one) => ({ weight: weightOf(one), positions: one.positions }));
  return [
    [{ weight: staying, positions: own }, ...shares.filter(({ weight }) => weight > 0)],
    shares.filter(({ weight }) => weight === 0).map((one) => ({ ...one, weight: 1 })),
  ].filter(({ length }) => length > 0);
}
