// How the endpoints of a region are shared out by zones, as Envoy's zone aware routing does it: a caller stays in its zone as far as that has
// room for all callers there, so that no endpoint gets more than its share of the region's traffic.
// https://www.envoyproxy.io/docs/envoy/latest/intro/arch_overview/upstream/load_balancing/zone_aware

export interface ZoneShare {
  readonly weight: number;
  /** In the list of endpoints. */
  readonly positions: readonly number[];
}

/** `zones`: positions of endpoints by zone; `callers`: the zone of each instance that calls as this one does. Returns whose turn is first, and who
 *  takes what these cannot. Undefined: the zone decides nothing, because it has no endpoint or nothing is known of its callers. */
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
