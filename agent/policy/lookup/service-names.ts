// Which service is meant by a name, or by an address that is nobody's: what a snapshot's tables know of services beside their own addresses.
import { type AddressBlocks, addressBlocks } from "../match/address-block.ts";
import type { Service, ServicePort, Snapshot } from "../snapshot.ts";
import { HostTable } from "./host-table.ts";

/** A service and which of its ports. */
export interface ServiceAt {
  /** Index into Snapshot.services. */
  readonly service: number;
  /** Index into its ports. */
  readonly portIndex: number;
  /** The port that it is. */
  readonly port: number;
}

/** A service that has no address of its own. */
interface FallbackService {
  readonly service: number;
  /** Undefined: some of its ports take all. */
  readonly blocks: AddressBlocks | undefined;
}

export class ServiceNames {
  readonly #snapshot: Snapshot;
  readonly #open: (name: string) => void;
  /** Of the first `#namedCount` services; the others are added when a name is asked for. */
  readonly #serviceByName = new HostTable<number>();
  #namedCount = 0;
  /** Made when first asked for. */
  #fallbacks: readonly FallbackService[] | undefined;

  /** `open` adds the services that may have the name to the snapshot's list. */
  constructor(snapshot: Snapshot, open: (name: string) => void = () => {}) {
    this.#snapshot = snapshot;
    this.#open = open;
  }

  /** For an address that is nobody's: a service in whose blocks it is, else one that takes all of that port's. */
  fallbackFor(address: string, port: number): ServiceAt | undefined {
    this.#fallbacks ??= this.#findFallbacks();
    let found: ServiceAt | undefined;
    for (const { service, blocks } of this.#fallbacks) {
      if (blocks?.has(address) === false) continue;
      const at = portOf(this.#snapshot, service, port, false);
      if (at === undefined) continue;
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

  /** By Host or :authority, with or without a port: the name itself, else the longest wildcard that holds for it. `port` is where the
   *  connection was going. */
  byHost(authority: string, port: number): ServiceAt | undefined {
    const host = hostOf(authority);
    return this.#names(host).find(host, (service) => this.#plainNamed(service, port));
  }

  #plainNamed(service: number, port: number): ServiceAt | undefined {
    const at = portOf(this.#snapshot, service, port, false);
    // Its clients speak TLS there: whoever says a Host in the clear means something else.
    return at !== undefined && this.#isTls(at) ? undefined : at;
  }

  /** By the server name of TLS, lower case: the name itself, else the longest wildcard that holds for it. */
  byServerName(serverName: string, port: number): ServiceAt | undefined {
    return this.#names(serverName).find(serverName, (service) => {
      const at = portOf(this.#snapshot, service, port, false);
      return at !== undefined && this.#isTls(at) ? at : undefined;
    });
  }

  #portAt({ service, portIndex }: ServiceAt): ServicePort | undefined {
    return this.#snapshot.services[service]?.ports[portIndex];
  }

  #isTls(at: ServiceAt): boolean {
    return this.#portAt(at)?.isTls === true;
  }

  /** A DNS name, any case, with or without its final dot. */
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

/** Of a Host field, lower case, without port and final dot. */
export function hostOf(authority: string): string {
  const lower = authority.toLowerCase();
  if (lower.startsWith("[")) return lower;
  const colon = lower.indexOf(":");
  const host = colon < 0 ? lower : lower.slice(0, colon);
  return host.endsWith(".") ? host.slice(0, -1) : host;
}
