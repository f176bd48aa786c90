// The names that an agent resolves by itself (agent/proxy/dns/server.ts).
import { meshHost } from "#agent/policy/match/hosts.ts";
import { idsOf, readRow } from "#agent/policy/packed-table.ts";
import type { Service, Snapshot } from "#agent/policy/snapshot.ts";
import type { Part } from "./snapshot-parts.ts";

export type Services = Pick<Snapshot, "services" | "parts">;

/** Lower case, without a trailing dot. It unpacks every part, so the cost grows with the mesh. */
export function listMeshNames({ services, parts }: Services): string[] {
  const packed =
    parts === undefined
      ? []
      : idsOf(parts.table).flatMap(
          (id) => readRow<Part>(parts.table, id)?.services.flatMap(meshNames) ?? [],
        );
  return [...services.flatMap(meshNames), ...packed];
}

/** Changes when listMeshNames() does, and unpacks nothing. */
export const meshNamesFingerprint = ({ services, parts }: Services): string =>
  `${services.flatMap(meshNames)} ${parts?.names ?? ""}`;

/** Empty if the host's resolvers respond for the service. */
export function meshNames(service: Service): readonly string[] {
  const { names, vip4, vip6, instances, isUnseen } = service;
  if (isUnseen === true || (instances ?? vip4 ?? vip6) === undefined) return [];
  return [...names, ...instanceNames(service).map(([name]) => name)];
}

/**
 * `HOST.NAME.NAMESPACE` and its longer forms, for each host of a headless service. `HOST.NAME` could
 * hide a real domain, and Consul reads the first label of its names as a tag.
 */
export const instanceNames = ({ names, instances = [] }: Service): (readonly [string, string])[] =>
  instances.flatMap(({ host, address }) =>
    names
      .filter((name) => host !== "" && name.includes(".") && !name.endsWith(".service.consul"))
      .map((name) => [`${host.toLowerCase()}.${name}`, address] as const),
  );

/** The host that one of the service's names means in `namespace`, if that is another service. */
export const namesakeIn = (
  service: Service,
  name: string,
  namespace: string | undefined,
): string | undefined =>
  namespace !== undefined && service.namesakes?.[name]?.includes(namespace)
    ? meshHost(service.name, namespace)
    : undefined;
