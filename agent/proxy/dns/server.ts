// The agent's DNS proxy. It resolves mesh names from the snapshot, and forwards all other queries
// unchanged to the resolver that the program addressed. It keeps working when all config servers
// are down. RFC 1035; RFC 5452 (random ids and ports).
import { FairSet } from "#agent/base/fair-set.ts";
import { isIpv6Text, isVirtual } from "#agent/base/net/ip-text.ts";
import { instanceNames, namesakeIn } from "#agent/policy/lookup/dns-names.ts";
import { labelOf, PART_KEYS, type Part } from "#agent/policy/lookup/snapshot-parts.ts";
import { canonicalAddress } from "#agent/policy/match/address-block.ts";
import { idsAt, type PackedTable, readRow } from "#agent/policy/packed-table.ts";
import type { Service, Snapshot } from "#agent/policy/snapshot.ts";
import {
  type DnsQuery,
  type DnsResponse,
  parseQuery,
  TYPE_PTR,
  writeResponse,
} from "#agent/protocol/dns.ts";
import { addressOfReverseName } from "#agent/protocol/dns-reverse.ts";
import { DnsExchange, RESOLVER_TIMEOUT_MS } from "./forwarder.ts";
import type { LookupDeps } from "./lookup.ts";
import { RealNames } from "./real-names.ts";
import { ZoneNames } from "./zone-names.ts";

/**
 * TTL of a mesh name. It determines how fast a new or deleted name, or a change among the hosts of
 * a headless service, is noticed.
 */
export const MESH_NAME_TTL_SECONDS = 5;
/**
 * Maximum forwarded queries in flight, for all programs of the host. One more fails the oldest of
 * the largest sender with SERVFAIL, so a program with unresolvable names delays only itself.
 */
export const FORWARDS_MAX = 512;
/**
 * Timeout for a resolver without fallbacks, which may be slow because it recurses. Programs retry
 * after 5 s (resolv.conf(5)) with their next resolver.
 */
export const SOLE_RESOLVER_TIMEOUT_MS = 10_000;
const HEADER_BYTES = 12;
const NXDOMAIN = 3;

/** Of both families. */
type ServiceAddresses = readonly string[];
/** Finds the namespace of the query's sender, which costs system calls. */
export type FindNamespace = () => string | undefined;
/** `name` is lower case, without a trailing dot. It calls `findNamespace` only if the result depends on it. */
export type ResolveName = (
  name: string,
  findNamespace?: FindNamespace,
) => ServiceAddresses | "not_ours";

/** May change at any time; it is read for each query. */
export interface DnsServerConfig {
  /**
   * The remote resolvers in resolv.conf, in order. Any of them may serve a query addressed to
   * another.
   */
  readonly fallbackResolvers: readonly string[];
  /**
   * Lower case, without a trailing dot. Programs append them to the names that they resolve
   * (resolv.conf(5)).
   */
  readonly searchDomains: readonly string[];
  readonly hasIpv6: boolean;
  /** Resolvers that never forward to this agent, so they know the real addresses of mesh names. */
  readonly resolvers?: readonly string[];
}
export interface DnsServerDeps extends LookupDeps {
  readonly resolveName: ResolveName;
  /** The name in real DNS that a virtual IP stands for, if any. */
  readonly realHostAt?: RealHostAt;
}

export interface DnsCounts {
  mesh: number;
  forwarded: number;
  /** No resolver responded in time, or too many queries were in flight. */
  failed: number;
  /** Not a query, or malformed. */
  ignored: number;
}

export type Reply = (message: Uint8Array) => void;

export class DnsServer {
  readonly counts: DnsCounts = { mesh: 0, forwarded: 0, failed: 0, ignored: 0 };
  readonly #config: DnsServerConfig;
  readonly #deps: DnsServerDeps;
  readonly #zones: ZoneNames;
  readonly #real: RealNames;
  readonly #forwards = new FairSet<{ giveUp(): void }>(FORWARDS_MAX);

  constructor(config: DnsServerConfig, deps: DnsServerDeps) {
    this.#config = config;
    this.#deps = deps;
    this.#zones = new ZoneNames(deps);
    this.#real = new RealNames(deps);
  }

  get pending(): number {
    return this.#forwards.size;
  }

  /**
   * Handles one query. `originalResolver` is the resolver that the program addressed, and is tried
   * first. The bytes are read during the call only. `reply` is called at most once, possibly
   * synchronously. It is not called for a non-query, or for an unparsed message that no resolver
   * responds to. `sender` is a DnsSender's name, if that is known.
   */
  handleQuery(
    bytes: Uint8Array,
    transport: "udp" | "tcp",
    originalResolver: string,
    reply: Reply,
    sender = "",
    findNamespace?: FindNamespace,
  ): void {
    const query = parseQuery(bytes, 0, bytes.length);
    const questionEnd = findQuestionEnd(bytes);
    if (questionEnd === undefined) {
      if (bytes.length > 0) this.counts.ignored++; // the redirect's self-test sends empty datagrams
      return;
    }
    const pending: PendingQuery = {
      bytes: new Uint8Array(bytes),
      questionEnd,
      transport,
      reply,
      sender,
      query: query.ok ? query.value : undefined,
      // A message that is not a query may be a zone update, which is meant for one specific server.
      resolvers: query.ok ? this.#order(originalResolver) : [originalResolver],
    };
    const ours =
      query.ok && query.value.isPlain ? this.#find(query.value.name, findNamespace) : undefined;
    if (query.ok && ours !== undefined) this.#respondForMeshName(pending, query.value, ours);
    else if (query.ok && query.value.isPlain && query.value.typeNumber === TYPE_PTR)
      this.#respondForAddress(pending, query.value);
    else this.#forward(pending);
  }

  /** A virtual IP has the PTR records of the address that it replaces. */
  #respondForAddress(pending: PendingQuery, query: DnsQuery): void {
    const address = canonicalAddress(addressOfReverseName(query.name) ?? "") ?? "";
    const host = this.#deps.realHostAt?.(address);
    if (host === undefined) {
      this.#forward(pending);
      return;
    }
    const resolvers = [...new Set([...pending.resolvers, ...(this.#config.resolvers ?? [])])];
    this.#real.findPointers(host, isIpv6Text(address), resolvers, (names) => {
      this.counts[names === undefined ? "failed" : "mesh"]++;
      pending.reply(writeResponse(query, pointerResponse(names), pending.transport));
    });
  }

  #find(name: string, findNamespace: FindNamespace | undefined): Found | undefined {
    let dependsOnSender = false;
    const resolve = (wanted: string) =>
      this.#deps.resolveName(wanted, () => {
        dependsOnSender = true;
        return findNamespace?.();
      });
    const found = resolve(name);
    if (found !== "not_ours") return { addresses: found, isAppended: false, dependsOnSender };
    for (const domain of this.#config.searchDomains) {
      if (!name.endsWith(`.${domain}`)) continue;
      const addresses = resolve(name.slice(0, -domain.length - 1));
      if (addresses !== "not_ours") return { addresses, isAppended: true, dependsOnSender };
    }
    return undefined;
  }

  /**
   * Responds for a mesh name. Addresses come only from the mesh, unless the name really exists
   * under a search domain. Other record types are forwarded to the host's resolver. Its NXDOMAIN is
   * replaced by an empty response, because programs and caches would apply it to the addresses too
   * (RFC 8020).
   */
  #respondForMeshName(
    pending: PendingQuery,
    query: DnsQuery,
    { addresses, isAppended, dependsOnSender }: Found,
  ): void {
    const { transport, reply } = pending;
    const fromMesh = (found: readonly string[], aliases: readonly string[] = []): void => {
      this.counts.mesh++;
      const meshResponse = {
        is: "addresses",
        addresses: found,
        aliases,
        // A cache would give the virtual IP to the canonical name's clients, or its real address to ours.
        ttlSeconds: aliases.length === 0 && !dependsOnSender ? MESH_NAME_TTL_SECONDS : 0,
      } as const;
      reply(writeResponse(query, meshResponse, transport));
    };
    if (query.type === "other") {
      const exists = (message: Uint8Array): void => {
        const code = (message[3] as number) & 15;
        if (code === NXDOMAIN || (code !== 0 && !isAppended)) fromMesh([]);
        else reply(message);
      };
      this.#forward({ ...pending, reply: exists });
      return;
    }
    const isIpv6 = query.type === "AAAA";
    const all =
      isIpv6 && !this.#config.hasIpv6
        ? []
        : addresses.filter((one) => one.includes(":") === isIpv6);
    // Most programs dial the first address, so the responses begin at a random one.
    const first = all.length > 1 ? this.#deps.randomId() % all.length : 0;
    const found = [...all.slice(first), ...all.slice(0, first)];
    // An empty response has no CNAME, because a client could follow it to the real address.
    if (this.#deps.realHostAt?.(found[0] ?? "") === query.name)
      this.#real.findAliases(query.name, pending.resolvers, (aliases) => fromMesh(found, aliases));
    else if (!isAppended) fromMesh(found);
    else
      this.#zones.check(query.name, pending.resolvers, (inZone) => {
        if (inZone === "absent") fromMesh(found);
        else this.#forward(pending);
      });
  }

  #order(originalResolver: string): readonly string[] {
    return [
      originalResolver,
      ...this.#config.fallbackResolvers.filter((resolver) => resolver !== originalResolver),
    ];
  }

  #forward({ bytes, questionEnd, transport, query, resolvers, reply, sender }: PendingQuery): void {
    const admission = this.#forwards.admit(sender, () => true);
    if (typeof admission === "object") admission.evict.giveUp();
    const isAlone = resolvers.length === 1;
    let exchange: DnsExchange | undefined;
    const forward = {
      giveUp: (): void => {
        exchange?.cancel();
        this.#forwards.delete(sender, forward);
        this.counts.failed++;
        if (query !== undefined) reply(writeResponse(query, { is: "server_failure" }, transport));
      },
    };
    this.#forwards.add(sender, forward);
    const tryResolver = (index: number): void => {
      const resolver = resolvers[index];
      if (resolver === undefined) {
        forward.giveUp();
        return;
      }
      exchange = new DnsExchange(bytes, questionEnd, this.#deps.randomId(), {
        timers: this.#deps.timers,
        timeoutMs: isAlone ? SOLE_RESOLVER_TIMEOUT_MS : RESOLVER_TIMEOUT_MS,
        next: () => tryResolver(index + 1),
        done: (message) => {
          this.#forwards.delete(sender, forward);
          this.counts.forwarded++;
          reply(message);
        },
      });
      exchange.start((events) => this.#deps.forwarders.open(resolver, transport, events));
    };
    tryResolver(0);
  }
}

function pointerResponse(names: readonly string[] | undefined): DnsResponse {
  if (names === undefined) return { is: "server_failure" };
  if (names.length === 0) return { is: "no_such_name" };
  return { is: "pointers", names, ttlSeconds: MESH_NAME_TTL_SECONDS };
}

interface PendingQuery {
  readonly bytes: Uint8Array;
  readonly questionEnd: number;
  readonly transport: "udp" | "tcp";
  /** Undefined if only the question section could be parsed. */
  readonly query: DnsQuery | undefined;
  readonly resolvers: readonly string[];
  readonly reply: Reply;
  readonly sender: string;
}

interface Found {
  readonly addresses: ServiceAddresses;
  /** True if the name matched after removing a search domain. */
  readonly isAppended: boolean;
  /** True if the name means another service in some namespace, so no cache may share the response. */
  readonly dependsOnSender: boolean;
}

/**
 * Returns the end offset of the question section, or undefined unless this is a query with one
 * question. The rest is left for the resolver to validate.
 */
function findQuestionEnd(bytes: Uint8Array): number | undefined {
  if (bytes.length < HEADER_BYTES + 5 || ((bytes[2] as number) & 0x80) !== 0) return undefined;
  if (bytes[4] !== 0 || bytes[5] !== 1) return undefined;
  let at = HEADER_BYTES;
  for (;;) {
    const length = bytes[at];
    if (length === undefined || length > 63) return undefined;
    at += length + 1;
    if (length === 0) break;
  }
  return at + 4 <= bytes.length ? at + 4 : undefined;
}

/**
 * Builds this host's name table, once per snapshot. A program may listen on its own mesh name. The
 * kernel lets it bind the IPv4 address, which is local on every host, but not an IPv6 address that
 * no interface has. So local services get no IPv6 address here.
 */
export function namesOf(snapshot: NamedServices): ResolveName {
  const find = indexNames(snapshot);
  return (name, findNamespace) => {
    const found = find(name);
    const own =
      found?.service.namesakes?.[name] && namesakeIn(found.service, name, findNamespace?.());
    return (own === undefined ? found : find(own))?.addresses ?? "not_ours";
  };
}

type NamedServices = Pick<Snapshot, "services" | "parts"> & Partial<Pick<Snapshot, "workloads">>;
interface Named {
  readonly service: Service;
  readonly addresses: ServiceAddresses;
}
type FindName = (name: string) => Named | undefined;

function indexNames({ services, workloads = [], parts }: NamedServices): FindName {
  const table = new Map<string, Named>();
  const ofInstances = new Map<string, Named>();
  const own = new Set(
    workloads.flatMap(({ ports }) =>
      ports.flatMap((port) => port.services.map(({ service }) => service)),
    ),
  );
  for (const [at, service] of services.entries()) {
    const addresses = addressesOf(service, own.has(at));
    if (addresses === undefined) continue;
    const found = { service, addresses };
    // The first service with a name wins; the compiler orders them.
    for (const name of service.names) if (!table.has(name)) table.set(name, found);
    for (const [name, address] of instanceNames(service))
      ofInstances.set(name, { service, addresses: [address] });
  }
  const packed = parts && packedNames(parts.table);
  return (name) => table.get(name) ?? packed?.(name) ?? ofInstances.get(name);
}

/** Undefined: the resolvers answer for the service's names. */
function addressesOf(
  { vip4, vip6, instances, isUnseen }: Service,
  isOwn: boolean,
): ServiceAddresses | undefined {
  if (isUnseen === true) return undefined;
  if (instances !== undefined)
    return [...new Set(instances.flatMap(({ address, isDrained }) => (isDrained ? [] : address)))];
  const vips = [vip4, isOwn ? undefined : vip6].filter((one) => one !== undefined);
  return vips.length === 0 ? undefined : vips;
}

/**
 * Maximum snapshot parts whose names stay decompressed. Programs may resolve thousands of names
 * that they never dial.
 */
const PARTS_MAX = 256;

function packedNames(table: PackedTable): FindName {
  const byPart = new Map<number, FindName>();
  return (name) => {
    for (const id of idsAt(table, labelOf(name))) {
      let resolve = byPart.get(id);
      if (resolve === undefined) {
        resolve = indexNames({ services: readRow<Part>(table, id)?.services ?? [] });
        if (byPart.size >= PARTS_MAX) byPart.clear();
        byPart.set(id, resolve);
      }
      const found = resolve(name);
      if (found !== undefined) return found;
    }
    return undefined;
  };
}

export type RealHostAt = (address: string) => string | undefined;

/** Maximum cached results of realHostsOf(). */
const REAL_HOSTS_MAX = 4_096;

/** Builds DnsServerDeps.realHostAt, once per snapshot. Unlike Tables, it leaves no part unpacked. */
export function realHostsOf({ services, parts, released = [] }: Snapshot): RealHostAt {
  const known = new Map<string, string | undefined>();
  const find: RealHostAt = (address) => {
    const packed =
      parts &&
      idsAt(parts.table, PART_KEYS.address(address)).flatMap(
        (id) => readRow<Part>(parts.table, id)?.services ?? [],
      );
    const real = [...services, ...(packed ?? [])].filter(
      ({ undeclaredPorts }) => undeclaredPorts === "host",
    );
    return [...real, ...released].find(({ vip4, vip6 }) => vip4 === address || vip6 === address)
      ?.host;
  };
  return (address) => {
    if (!isVirtual(address)) return undefined;
    if (known.size >= REAL_HOSTS_MAX) known.clear();
    if (!known.has(address)) known.set(address, find(address));
    return known.get(address);
  };
}
