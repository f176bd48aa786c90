// Finds a service by Host, SNI or DNS name, or by an address that no service or endpoint owns.

import { type AddressBlocks, addressBlocks } from "#agent/policy/match/address-block.ts";
import { bareHost } from "#agent/policy/match/hosts.ts";
import type { Service, ServicePort, Snapshot } from "#agent/policy/snapshot.ts";
import { namesakeIn } from "./dns-names.ts";
import { HostTable } from "./host-table.ts";

/** A service and one of its ports. */
export interface ServiceAt {
  /** Index into Snapshot.services. */
  readonly service: number;
  /** Index into its ports. */
  readonly portIndex: number;
  /** The port number. */
  readonly port: number;
}

/** A client. With one, a lookup skips hidden services, so that they shadow no visible service. */
export interface ServiceScope {
  /** Of its workload. */
  readonly namespace?: string | undefined;
  isHidden(at: ServiceAt): boolean;
}

/** A service that is matched by address block, or by port alone. */
interface FallbackService {
  readonly service: number;
  /** Undefined: some of its ports are catch-all. */
  readonly blocks: AddressBlocks | undefined;
}

export class ServiceNames {
  readonly #snapshot: Snapshot;
  readonly #open: (name: string) => void;
  /** Indexes the first `#namedCount` services. The rest are added on the next name lookup. */
  readonly #serviceByName = new HostTable<number>();
  #namedCount = 0;
  /** Built on first use. */
  #fallbacks: readonly FallbackService[] | undefined;

  /** `open` adds the services that may have the name to the snapshot's list. */
  constructor(snapshot: Snapshot, open: (name: string) => void = () => {}) {
    this.#snapshot = snapshot;
    this.#open = open;
  }

  /**
   * For an unowned address, finds a service whose blocks contain it, or else a catch-all service
   * for that port.
   */
  fallbackFor(address: string, port: number, scope?: ServiceScope): ServiceAt | undefined {
    this.#fallbacks ??= this.#findFallbacks();
    let found: ServiceAt | undefined;
    for (const { service, blocks } of this.#fallbacks) {
      if (blocks?.has(address) === false) continue;
      const at = portOf(this.#snapshot, service, port, false);
      if (at === undefined || scope?.isHidden(at)) continue;
      if (blocks !== undefined) return at;
      if (this.#portAt(at)?.takesAll === true) found ??= at;
    }
    return found;
  }

  #findFallbacks(): readonly FallbackService[] {
    return this.#snapshot.services.flatMap(({ blocks, ports }, service) => {
      if (blocks !== undefined) return { service, blocks: addressBlocks(blocks) };
      return ports.some(({ takesAll }) => takesAll === true) ? { service, blocks: undefined } : [];
    });
  }

  /**
   * Looks up Host or :authority, with or without a port: the exact name first, then the longest
   * wildcard. `port` is the original destination port.
   */
  byHost(authority: string, port: number, scope?: ServiceScope): ServiceAt | undefined {
    return this.#byName(hostOf(authority), port, false, scope);
  }

  /** Looks up a lower-case SNI: the exact name first, then the longest wildcard. */
  byServerName(serverName: string, port: number, scope?: ServiceScope): ServiceAt | undefined {
    return this.#byName(serverName, port, true, scope);
  }

  /** A plaintext request is not for a port that carries TLS, whatever its Host is. */
  #byName(name: string, port: number, isTls: boolean, scope?: ServiceScope): ServiceAt | undefined {
    const table = this.#names(name);
    return table.find(name, (holder) => {
      const own = namesakeIn(this.#snapshot.services[holder] as Service, name, scope?.namespace);
      const service = own === undefined ? holder : (table.get(own) ?? -1);
      const at = portOf(this.#snapshot, service, port, false);
      return at && this.#isTls(at) === isTls && !scope?.isHidden(at) ? at : undefined;
    });
  }

  #portAt({ service, portIndex }: ServiceAt): ServicePort | undefined {
    return this.#snapshot.services[service]?.ports[portIndex];
  }

  #isTls(at: ServiceAt): boolean {
    return this.#portAt(at)?.isTls === true;
  }

  /** Resolves a DNS name in any case, with or without its trailing dot. */
  resolve(name: string): Service | "not_ours" {
    const lower = name.toLowerCase();
    const bare = lower.endsWith(".") ? lower.slice(0, -1) : lower;
    const service = this.#names(bare).get(bare);
    const found = service === undefined ? undefined : this.#snapshot.services[service];
    return found === undefined || found.isUnseen === true ? "not_ours" : found;
  }

  #names(wanted: string): HostTable<number> {
    this.#open(wanted);
    for (
      const { services } = this.#snapshot;
      this.#namedCount < services.length;
      this.#namedCount++
    )
      for (const name of services[this.#namedCount]?.names ?? [])
        this.#serviceByName.set(name, this.#namedCount);
    return this.#serviceByName;
  }
}

export function portOf(
  { services }: Snapshot,
  service: number,
  port: number,
  isUdp: boolean,
): ServiceAt | undefined {
  const ports = services[service]?.ports ?? [];
  for (let portIndex = 0; portIndex < ports.length; portIndex++) {
    const found = ports[portIndex];
    if (found?.port === port && (found.protocol === "udp") === isUdp)
      return { service, portIndex, port };
  }
  return undefined;
}

/** Normalises a Host value: lower case, without port and trailing dot. */
export const hostOf = (authority: string): string =>
  authority.startsWith("[") ? authority.toLowerCase() : bareHost(authority);
