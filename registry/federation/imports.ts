// Validates and bounds a partner's list of exports, which is untrusted input. Pure.

import * as z from "zod";
import { isUdpPort } from "#agent/api/schema/port-protocol.ts";
import { dnsLabel, port, portProtocolName } from "#agent/api/schema/schema-parts.ts";
import {
  EXPORTS_MAX,
  importedHost,
  PARTNER_LABEL,
  PARTNER_ROOTS_MAX,
  type PartnerExports,
  type PartnerService,
  partnerOfHost,
} from "#agent/api/security/federation.ts";
import { advertisableAddress } from "#registry/catalog/addresses.ts";
import { fairShares } from "#registry/catalog/fair-shares.ts";
import { REUSE_AFTER_MS } from "#registry/catalog/virtual-addresses.ts";
import type { MeshState } from "#registry/store/store.ts";
import { ADDRESSES_MAX } from "./exports.ts";

const PORTS_MAX = 32;
/** Each endpoint counts once for each of its ports. */
export const IMPORTED_ENDPOINTS_MAX = 1_000;
/** With the roots, the list fits into one config unit. */
const CHARS_MAX = 500_000;
/** A removed service retains its virtual IP for a day, so a partner's churn could use up all. */
export const IMPORTED_NAMES_MAX = 500;

const labelValue = z.string().regex(/^[\w.-]{0,63}$/);

/** It drops unknown fields, which a later release may add. */
export const partnerExports = z.object({
  position: z.tuple([z.int(), z.int()]),
  trustedRoots: z.array(z.hash("sha256")).max(PARTNER_ROOTS_MAX),
  services: z
    .array(
      z.object({
        name: dnsLabel,
        namespace: dnsLabel,
        ports: z.array(
          z.object({
            port,
            name: z.string().regex(/^[\w.-]{0,63}$/),
            protocol: z.literal("").or(portProtocolName),
          }),
        ),
        endpoints: z.array(
          z.object({
            workload: dnsLabel,
            serviceAccount: z.string().regex(/^[a-z0-9][\w.-]{0,252}$/),
            host: z.string().regex(PARTNER_LABEL),
            addresses: z.array(z.object({ address: z.string().max(45), port })).max(ADDRESSES_MAX),
            weight: z.int().min(0).max(0xffff_ffff),
            labels: z.object({
              app: labelValue.exactOptional(),
              version: labelValue.exactOptional(),
            }),
            ports: z.array(z.object({ port, targetPort: port })),
          }),
        ),
      }),
    )
    .max(EXPORTS_MAX),
}) satisfies z.ZodType<PartnerExports>;

/** Returns the part that the mesh imports, and one sentence for each limit that has applied. */
export function boundedImports(
  partner: string,
  listed: readonly PartnerService[],
  { allocations }: Pick<MeshState, "allocations">,
  nowMs: number,
) {
  const notes = new Set<string>();
  const named = new Set(
    allocations
      .filter(({ freedAtMs = nowMs }) => nowMs - freedAtMs < REUSE_AFTER_MS)
      .flatMap(({ service }) => (partnerOfHost(service) === partner ? service : [])),
  );
  const byHost = new Map(listed.map((service) => [importedHost(service, partner), service]));
  const admitted = [...byHost].flatMap(([host, service]) => {
    if (host.length <= 253 && (named.has(host) || named.size < IMPORTED_NAMES_MAX)) {
      named.add(host);
      return dialable(service, notes);
    }
    notes.add(
      `services are left out: a partner has ${IMPORTED_NAMES_MAX} names a day, of 253 characters`,
    );
    return [];
  });
  let services = withEndpoints(admitted, IMPORTED_ENDPOINTS_MAX);
  const isTooLong = (): boolean => JSON.stringify(services).length > CHARS_MAX;
  for (let max = IMPORTED_ENDPOINTS_MAX >> 1; max > 0 && isTooLong(); max >>= 1)
    services = withEndpoints(admitted, max);
  if (services.some((one, at) => sizeOf(one) < sizeOf(admitted[at] ?? one)))
    notes.add(
      `endpoints are left out: a partner has ${IMPORTED_ENDPOINTS_MAX}, counted by port, in ${CHARS_MAX / 1_000} KB`,
    );
  return { services, notes: [...notes] };
}

const sizeOf = ({ ports, endpoints }: PartnerService): number => ports.length * endpoints.length;

function withEndpoints(services: readonly PartnerService[], max: number): PartnerService[] {
  const shares = fairShares(services.map(sizeOf), max);
  return services.map((service, at) => {
    const count = Math.floor((shares[at] ?? 0) / Math.max(1, service.ports.length));
    return { ...service, endpoints: service.endpoints.slice(0, count) };
  });
}

/** Leaves out the ports and addresses that no agent may dial, such as loopback and link-local ones. */
function dialable(service: PartnerService, notes: Set<string>): PartnerService {
  const byNumber = new Map(service.ports.filter((one) => !isUdpPort(one)).map((p) => [p.port, p]));
  const ports = [...byNumber.values()].slice(0, PORTS_MAX);
  if (ports.length < service.ports.length)
    notes.add(`ports are left out: a service has ${PORTS_MAX}, all for TCP`);
  const endpoints = service.endpoints.flatMap((endpoint) => {
    const addresses = endpoint.addresses.flatMap((one) => {
      const address = advertisableAddress(one.address);
      if (address === undefined) notes.add("addresses are left out, because no host can dial them");
      return address === undefined ? [] : { ...one, address };
    });
    const own = ports.flatMap((p) => endpoint.ports.find((one) => one.port === p.port) ?? []);
    return addresses.length === 0 ? [] : { ...endpoint, addresses, ports: own };
  });
  return { ...service, ports, endpoints };
}
