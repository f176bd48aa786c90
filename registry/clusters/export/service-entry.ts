// Builds the ServiceEntry of an exported service (docs/design/sources.md). Pure.
import * as z from "zod";
import { hostIdentity, spiffeIdOf } from "#agent/api/schema/spiffe.ts";
import type { CatalogEndpoint } from "#agent/api/session/session.ts";
import { localityOf } from "#agent/policy/match/locality.ts";
import {
  type ExportedService,
  exportedProtocol,
  targetPortOf,
} from "#registry/model/exported-services.ts";
import type { EndpointHealth } from "./endpoint-health.ts";

export const OWNER_LABEL = "ironmesh.dev/mesh";
/** ztunnel reads it from the entry's labels, and Envoy from each endpoint's. */
const HBONE = { "networking.istio.io/tunnel": "http" };
/** A Workload's author must not choose the cluster's transport, network or waypoint. */
const ISTIO_LABEL = /^(?:[^/]*\.)?istio\.io\//;
/** Keeps an entry below etcd's limit of 1.5 MiB. */
const ENDPOINTS_MAX = 2_000;

/** A ServiceEntry in the cluster. */
export const storedEntry = z.object({
  metadata: z.object({
    name: z.string(),
    resourceVersion: z.string(),
    labels: z.record(z.string(), z.string()).default({}),
  }),
  spec: z.looseObject({
    addresses: z.array(z.string()).default([]),
    hosts: z.array(z.string()).default([]),
    endpoints: z
      .array(
        z.looseObject({
          address: z.string().optional(),
          ports: z.record(z.string(), z.number()).optional(),
        }),
      )
      .default([]),
    subjectAltNames: z.array(z.string()).default([]),
  }),
});
export type StoredEntry = z.infer<typeof storedEntry>;
export type ServiceEntry = ReturnType<typeof buildServiceEntry>;

export interface EntrySettings {
  /** Hex digits. */
  readonly meshId: string;
  readonly trustDomain: string;
  /** An IPv4 /16. Default: one in 241.0.0.0 to 254.255.0.0 that follows from the mesh's id. */
  readonly addressRange: string | undefined;
  readonly health: Pick<EndpointHealth, "of">;
}

export const entryNameOf = ({ name }: ExportedService): string => `ironmesh-${name}`;

export function buildServiceEntry(
  service: ExportedService,
  stored: StoredEntry | undefined,
  settings: EntrySettings,
) {
  const { meshId, trustDomain } = settings;
  // Unhealthy endpoints count too, because each change of this list makes all clients reconnect.
  const identities = service.endpoints.flatMap((endpoint) => [
    hostIdentity(trustDomain, endpoint.host),
    spiffeIdOf({ ...endpoint, trustDomain }),
  ]);
  return {
    apiVersion: "networking.istio.io/v1",
    kind: "ServiceEntry",
    metadata: { name: entryNameOf(service), labels: { [OWNER_LABEL]: meshId, ...HBONE } },
    spec: {
      hosts: [service.host],
      // Without an address, a sidecar that captures no DNS sends the whole TCP port here.
      addresses: [clusterAddress(service, settings)],
      location: "MESH_INTERNAL",
      resolution: "STATIC",
      ports: service.ports.map(buildPort),
      subjectAltNames: [...new Set(identities)].sort(),
      endpoints: selectEndpoints(service, stored, settings)
        .slice(0, ENDPOINTS_MAX)
        .map((endpoint) => buildEndpoint(endpoint, service)),
    },
  };
}

/** Istio allocates from the mesh's own range, so only the lower half of the virtual IP is used. */
function clusterAddress({ vip4 }: ExportedService, settings: EntrySettings): string {
  const [high = 0, low = 0] = Buffer.from(settings.meshId, "hex");
  const prefix = settings.addressRange?.split(".", 2) ?? [241 + (high % 14), low];
  return [...prefix, ...vip4.split(".").slice(2)].join(".");
}

function selectEndpoints(
  { endpoints }: ExportedService,
  stored: StoredEntry | undefined,
  { health }: EntrySettings,
): CatalogEndpoint[] {
  const isListed = listedIn(stored);
  const { up, down = [], unconfirmed = [] } = Object.groupBy(endpoints, (at) => health.of(at));
  const usable = new Set([...(up ?? []), ...unconfirmed.filter(isListed)]);
  if (usable.size > 0) return endpoints.filter((endpoint) => usable.has(endpoint));
  if (stored === undefined) return down;
  return stored.spec.endpoints.length > 0 ? [...down, ...unconfirmed] : [];
}

/** Returns a test of whether the entry has an endpoint. */
export function listedIn(stored: StoredEntry | undefined): (endpoint: CatalogEndpoint) => boolean {
  const listed = new Set(
    stored?.spec.endpoints.flatMap(({ address, ports = {} }) =>
      Object.values(ports).map((port) => `${address} ${port}`),
    ),
  );
  return ({ address, ports }) =>
    ports.some(({ targetPort }) => listed.has(`${address} ${targetPort}`));
}

function buildPort(exported: ExportedService["ports"][number]) {
  const protocol = exportedProtocol(exported);
  return { number: exported.port, name: `port-${exported.port}`, ...(protocol && { protocol }) };
}

function buildEndpoint(endpoint: CatalogEndpoint, { ports }: ExportedService) {
  const { address, serviceAccount, weight } = endpoint;
  const labels = Object.entries(endpoint.labels).filter(([name]) => !ISTIO_LABEL.test(name));
  const locality = localityOf(endpoint.labels).replace(/\/+$/, "");
  return {
    address,
    ports: Object.fromEntries(
      ports.map(({ port }) => [`port-${port}`, targetPortOf(endpoint, port)]),
    ),
    serviceAccount,
    // With `disabled`, sidecars would send plaintext wherever istiod has ambient off.
    labels: { ...Object.fromEntries(labels), ...HBONE, "security.istio.io/tlsMode": "istio" },
    weight,
    ...(locality === "" ? {} : { locality }),
  };
}
