// Locality load balancing: groups endpoints by priority for failover from near to distant ones, or
// by a weighted distribution.
// https://istio.io/latest/docs/reference/config/networking/destination-rule/#LocalityLoadBalancerSetting

import type { Cluster, LocalityPolicy } from "#agent/policy/clusters.ts";
import type { Labels } from "#agent/policy/match/labels.ts";
import { localityMatches, localityOf, withTopology } from "#agent/policy/match/locality.ts";
import { sharesByZone } from "./zones.ts";

export interface Group {
  /** Lower priorities are used first. Higher ones take the overflow. */
  readonly priority: number;
  /** Relative to the other groups of the same priority. */
  readonly weight: number;
  /** Indexes into the list of endpoints. */
  readonly positions: readonly number[];
  /** It takes no overflow, only the traffic that no other group can take. */
  readonly isBackup?: true;
}

/** With the value "true", an endpoint is used only if no other one is available, as HAProxy's `backup`. */
const BACKUP_LABEL = "ironmesh.dev/backup";

type Labelled = { readonly labels: Labels };

/**
 * Returns undefined if all endpoints are alike for this client. `callers` lists all instances of the
 * client, including this one.
 */
export function groupsFor(
  cluster: Pick<Cluster, "locality" | "outlier">,
  caller: Labels,
  endpoints: readonly Labelled[],
  callers: () => readonly Labelled[],
): readonly Group[] | undefined {
  const { regular, backups } = Object.groupBy(endpoints.keys(), (at) =>
    endpoints[at]?.labels[BACKUP_LABEL] === "true" ? "backups" : "regular",
  );
  if (!regular || !backups) return localitiesFor(cluster, caller, endpoints, callers);
  const own = regular.map((at) => endpoints[at] as Labelled);
  const groups = localitiesFor(cluster, caller, own, callers)?.map((group) => ({
    ...group,
    positions: group.positions.map((at) => regular[at] as number),
  })) ?? [{ priority: 0, weight: 1, positions: regular }];
  return [...groups, { priority: groups.length, weight: 1, positions: backups, isBackup: true }];
}

function localitiesFor(
  { locality: setting, outlier }: Pick<Cluster, "locality" | "outlier">,
  caller: Labels,
  endpoints: readonly Labelled[],
  callers: () => readonly Labelled[],
): readonly Group[] | undefined {
  if (setting === "off") return undefined;
  if (setting?.zonesFrom !== undefined)
    return regionsFor(setting, setting.zonesFrom, { caller, endpoints, callers: callers() });
  const shares = setting?.distribute?.find(({ from }) => localityMatches(from, localityOf(caller)));
  if (shares !== undefined) return sharesOf(shares.to, endpoints);
  if (outlier === undefined || setting?.distribute !== undefined) return undefined;
  const distance = distanceFrom(caller, setting);
  const levels = inOrder(groupBy(endpoints, (one) => `${distance(one)}`));
  if (levels.length < 2) return undefined;
  return levels.map((positions, priority) => ({ priority, weight: 1, positions }));
}

const distanceFrom =
  (caller: Labels, { labels, failover = [] }: LocalityPolicy = {}) =>
  ({ labels: remote }: Labelled): number =>
    labels === undefined
      ? distanceTo(localityOf(caller), localityOf(remote), failover)
      : labels.length - commonLabels(labels, caller, remote);

/** The nearest first. */
const inOrder = (byDistance: ReadonlyMap<string, readonly number[]>) =>
  [...byDistance].sort(([a], [b]) => Number(a) - Number(b)).map(([, positions]) => positions);

/**
 * Zone-aware grouping. Groups by region, or by common labels, and splits the nearest group into
 * zones.
 */
function regionsFor(
  setting: LocalityPolicy,
  endpointsMin: number,
  given: Record<"endpoints" | "callers", readonly Labelled[]> & { readonly caller: Labels },
): readonly Group[] | undefined {
  const { caller, endpoints, callers } = given;
  const [region, zone] = localityOf(caller).split("/");
  if (!region) return undefined;
  const distance = distanceFrom(caller, setting);
  const isNear = setting.labels === undefined ? REGION : 0;
  const [nearest = [], ...others] = inOrder(
    groupBy(endpoints, (one) => `${Math.max(isNear, distance(one))}`),
  );
  const zones = new Map<string, number[]>();
  for (const at of nearest) {
    const remote = zoneOf(endpoints[at] as Labelled);
    zones.set(remote, [...(zones.get(remote) ?? []), at]);
  }
  const local = `${region}/${zone}`;
  const around = callers.map(zoneOf).filter((remote) => remote.startsWith(`${region}/`));
  const shares = nearest.length < endpointsMin ? undefined : sharesByZone(local, zones, around);
  const levels = [
    ...(shares ?? [[{ weight: 1, positions: nearest }]]),
    ...others.map((positions) => [{ weight: 1, positions }]),
  ];
  if (levels.length < 2 && shares === undefined) return undefined;
  return levels.flatMap((level, priority) => level.map((one) => ({ priority, ...one })));
}

const zoneOf = ({ labels }: Labelled): string => localityOf(labels).split("/", 2).join("/");

/**
 * A locality that no share names gets no traffic. Localities that match the same share split it by
 * their number of endpoints.
 */
function sharesOf(
  shares: readonly { readonly to: string; readonly weight: number }[],
  endpoints: readonly Labelled[],
): readonly Group[] {
  const rest = new Set(endpoints.keys());
  return shares.flatMap(({ to, weight }) => {
    const positions = [...rest].filter((at) =>
      localityMatches(to, localityOf((endpoints[at] as Labelled).labels)),
    );
    for (const at of positions) rest.delete(at);
    return positions.length === 0 ? [] : { priority: 0, weight, positions };
  });
}

const REGION = 2;
const ELSEWHERE = 3;

/** 0: same subzone; 1: same zone; 2: same region. */
function distanceTo(
  local: string,
  remote: string,
  failover: readonly { readonly from: string; readonly to: string }[],
): number {
  const [a, b] = [local.split("/"), remote.split("/")];
  const same = a.findIndex((part, i) => part !== b[i]);
  if (same < 0) return 0;
  if (same > 0) return ELSEWHERE - same;
  const next = failover.filter(({ from }) => from === a[0]);
  return next.length === 0 || next.some(({ to }) => to === b[0]) ? ELSEWHERE : ELSEWHERE + 1;
}

/**
 * Counts the leading labels that match. `name=value` tests the endpoint alone; `name` compares it
 * with the client's value.
 */
function commonLabels(wanted: readonly string[], caller: Labels, remote: Labels): number {
  const [mine, its] = [caller, remote].map((one) => new Map(Object.entries(withTopology(one))));
  const differs = wanted.findIndex((text) => {
    const equals = text.indexOf("=");
    const name = equals < 0 ? text : text.slice(0, equals);
    const value = equals < 0 ? mine?.get(name) : text.slice(equals + 1);
    return its?.get(name) !== value;
  });
  return differs < 0 ? wanted.length : differs;
}

function groupBy(
  endpoints: readonly Labelled[],
  keyOf: (endpoint: Labelled) => string,
): ReadonlyMap<string, readonly number[]> {
  return Map.groupBy(endpoints.keys(), (at) => keyOf(endpoints[at] as Labelled));
}
