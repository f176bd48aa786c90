// Turns host observations into a proposal: the workloads that run there, and the least access that
// their clients need. Pure.
import type { Listener, Observation } from "#agent/api/operator/observation.ts";
import type {
  Caller,
  Excluded,
  Proposal,
  ProposedPort,
  ProposedWorkload,
} from "#agent/api/operator/proposal.ts";
import { type AccountOptions, Accounts, freeName } from "./accounts.ts";
import {
  Callers,
  isLoopback,
  labelOf,
  type ObservedCaller,
  type Owner,
  ownerNameOf,
  processOf,
  rangeOf,
} from "./callers.ts";
import { protocolOf } from "./protocols.ts";

/**
 * Maximum clients of one port that are allowed by address. With more, or with one from the
 * internet, the port is open to all.
 */
const ADDRESSES_MAX = 16;
/** The agent, the server, and the guard process. */
const MESH_PROGRAMS = /^(meshctl|nft)$/;
/** These belong to the host and not to an app. */
const HOST_PROGRAMS =
  /^(sshd|systemd|\(systemd\)|systemd-.*|chronyd|ntpd|ntpsec|timesyncd|dhclient|dhcpcd|avahi-daemon|rpcbind|rpc\..*|NetworkManager|cupsd|dockerd|containerd|init)$/;
/**
 * Programs that an operator needs to log in and repair a host. Cluster managers fence a host after
 * a short failure.
 */
const CRITICAL_PROGRAMS =
  /^(openvpn|tailscaled|charon.*|salt-.*|slapd|krb5kdc|named|unbound|dnsmasq|corosync|keepalived|pacemaker.*)$/;

/** A listener with its callers. */
interface Port {
  readonly listener: Listener;
  readonly callers: readonly ObservedCaller[];
}

/** A user or a container on one host. */
interface HostOwner {
  readonly host: string;
  readonly by: Owner;
  /** Empty if the owner is only a client. */
  readonly services: Map<string, readonly Port[]>;
}

export interface ProposalOptions extends AccountOptions {
  /** Names of services that the proposal must not declare. */
  readonly reserved?: readonly string[];
}

export function propose(
  observations: readonly Observation[],
  options: ProposalOptions = {},
): Proposal {
  const excluded: Excluded[] = [];
  const callers = new Callers(observations);
  const served = new ServedPorts();
  for (const seen of observations) {
    const callersOf = callers.of(seen);
    for (const listener of inOrder(seen)) {
      if (MESH_PROGRAMS.test(listener.program) && listener.container === undefined) continue;
      const port = { listener, callers: callersOf(listener) };
      const reason = exclusionReason(port) ?? served.conflictOf(seen.host, listener);
      if (reason === undefined) served.add(seen.host, port);
      else excluded.push({ host: seen.host, listener: nameOf(listener), reason });
    }
  }
  const accounts = new Accounts(served.all, options);
  const workloads = groupIntoWorkloads(served.all, accounts, options.reserved ?? []);
  return { workloads, excluded, separated: accounts.separated };
}

/**
 * If two programs share a port number, the one at the host's first address is proposed, because
 * mesh names route there.
 */
function inOrder({ listeners, addresses: [first] }: Observation): readonly Listener[] {
  const isAside = ({ addresses }: Listener): number =>
    Number(!addresses.some((one) => one === first || rangeOf(one) === "unspecified"));
  const byPort = Map.groupBy(listeners, ({ protocol, port }) => `${protocol} ${port}`);
  return [...byPort.values()].flatMap((same) =>
    same.toSorted((a, b) => isAside(a) - isAside(b) || a.uid - b.uid),
  );
}

class ServedPorts {
  readonly #owners = new Map<string, HostOwner>();
  /** Host, protocol and port -> its owner. */
  readonly #ports = new Map<string, Owner>();

  get all(): readonly HostOwner[] {
    return [...this.#owners.values()];
  }

  /**
   * Returns why the port conflicts with one already added. A Workload claims its port at every
   * address where no other program listens.
   */
  conflictOf(host: string, { protocol, port }: Listener): string | undefined {
    const other = this.#ports.get(`${host} ${protocol} ${port}`);
    return other && `${ownerNameOf(other)} has the same port at another address`;
  }

  add(host: string, port: Port): void {
    const { listener, callers } = port;
    for (const { by } of callers) if (by !== undefined) this.#ownerFor(by.host, by);
    const { services } = this.#ownerFor(host, listener);
    const name = serviceOf(listener);
    services.set(name, [...(services.get(name) ?? []), port]);
    this.#ports.set(`${host} ${listener.protocol} ${listener.port}`, listener);
  }

  #ownerFor(host: string, by: Owner): HostOwner {
    const key = `${host} ${JSON.stringify(processOf(by))}`;
    return this.#owners.getOrInsertComputed(key, () => ({ host, by, services: new Map() }));
  }
}

const programOf = ({ program, container }: Listener): string =>
  container === undefined ? program : `container ${container}`;

const nameOf = (listener: Listener): string =>
  `${programOf(listener) || "a program"} at ${listener.protocol.toUpperCase()} ${listener.port}`;

/** `postgresql@15-main.service` is postgresql. */
const serviceOf = ({ container, unit, program }: Listener): string =>
  labelOf(container ?? unit?.replace(/(@.*)?\.service$/, "") ?? program);

const originOf = (listener: Listener): string =>
  listener.container === undefined && listener.unit !== undefined
    ? `unit ${listener.unit}`
    : programOf(listener);

function exclusionReason({ listener, callers }: Port): string | undefined {
  const { program, addresses, isDeclared, container } = listener;
  if (isDeclared === true) return "a Workload already declares it";
  if (container === undefined) {
    if (program === "") return "the kernel serves it, or its program is unknown";
    if (program === "docker-proxy") return "no connection from another host reached its container";
    if (HOST_PROGRAMS.test(program)) return "it is a system service of the host";
    if (CRITICAL_PROGRAMS.test(program))
      return "logins or repairs may depend on it: declare it by hand";
  }
  if (addresses.every(isLoopback)) return "it listens only on loopback";
  return callers.length === 0 ? "nothing called it" : undefined;
}

/** One Workload for each account, on all hosts where its owner serves the same ports. */
function groupIntoWorkloads(
  served: readonly HostOwner[],
  accounts: Accounts,
  reserved: readonly string[],
): readonly ProposedWorkload[] {
  const shapeOf = ({ host, by, services }: HostOwner): string =>
    JSON.stringify([
      accounts.of(host, by),
      processOf(by),
      [...services].map(([name, all]) => [name, keysOf(all)]).sort(),
    ]);
  const serviceName = serviceNamer(accounts, reserved);
  // A port of a service has one protocol in the whole mesh.
  const everywhere = Map.groupBy(
    served.flatMap(({ host, by, services }) =>
      [...services].flatMap(([name, all]) =>
        all.map((one) => ({ ...one, name: serviceName(name, host, by) })),
      ),
    ),
    (one) => `${one.name} ${keyOf(one)}`,
  );
  const headless = clusteredServices(served, serviceName);
  const names = new Set<string>();
  return [...Map.groupBy(served, shapeOf).values()].flatMap(([first, ...others]) => {
    if (first === undefined) return [];
    const group = [first, ...others];
    const account = accounts.of(first.host, first.by);
    const services = [...first.services].map(([own, ports]) => {
      const name = serviceName(own, first.host, first.by);
      const all = Map.groupBy(
        group.flatMap((one) => one.services.get(own) ?? []),
        keyOf,
      );
      const portOf = (one: Port): ProposedPort =>
        proposedPort(
          one.listener,
          accounts,
          all.get(keyOf(one)),
          everywhere.get(`${name} ${keyOf(one)}`),
        );
      const origins = new Set(ports.map(({ listener }) => originOf(listener)));
      const renamed = name === own ? "" : `; the name ${own} is not unique`;
      const reason = `${[...origins].join(", ")}${renamed}`;
      return {
        name,
        reason,
        ...(headless.has(name) && { isHeadless: true as const }),
        ports: ports.map(portOf),
      };
    });
    const hosts = group.map(({ host }) => host);
    const wanted = names.has(account) ? `${account}-${first.host}` : account;
    const name = freeName(wanted, (one) => !names.has(one));
    names.add(name);
    return { name, account, hosts, process: processOf(first.by), services };
  });
}

type ServiceNamer = (program: string, host: string, by: Owner) => string;

/** Programs of the same name under different accounts are different services. */
function serviceNamer(accounts: Accounts, reserved: readonly string[]): ServiceNamer {
  const holders = new Map(reserved.map((name) => [name, ""]));
  return (program, host, by) => {
    const account = accounts.of(host, by);
    const holder = `${account} ${program}`;
    const isFree = (name: string): boolean => (holders.get(name) ?? holder) === holder;
    const wanted = account === ownerNameOf(by) ? program : labelOf(`${program}-${host}`);
    const name = isFree(wanted) ? wanted : freeName(`${program}-${account}`, isFree);
    holders.set(name, holder);
    return name;
  };
}

/**
 * The services whose instances connect to each other, as the members of a ZooKeeper ensemble do.
 * Such programs bind to their own name and dial each peer by its name.
 */
function clusteredServices(
  served: readonly HostOwner[],
  serviceName: ServiceNamer,
): ReadonlySet<string> {
  const instances = served.flatMap(({ host, by, services }) =>
    [...services].map(([own, ports]) => ({ name: serviceName(own, host, by), host, by, ports })),
  );
  const instanceKey = (name: string, host: string, by: Owner): string =>
    `${name} ${host} ${ownerNameOf(by)}`;
  const known = new Set(instances.map(({ name, host, by }) => instanceKey(name, host, by)));
  const isCalledByPeer = ({ name, host, ports }: (typeof instances)[number]): boolean =>
    ports
      .flatMap(({ callers }) => callers)
      .some(
        ({ by }) =>
          by !== undefined && by.host !== host && known.has(instanceKey(name, by.host, by)),
      );
  return new Set(instances.filter(isCalledByPeer).map(({ name }) => name));
}

const keyOf = ({ listener }: Port): string => `${listener.protocol} ${listener.port}`;
const keysOf = (ports: readonly Port[]): readonly string[] => ports.map(keyOf).sort();

/** `here`: the port on each host of its Workload. `everywhere`: on each host of its service. */
function proposedPort(
  listener: Listener,
  accounts: Accounts,
  here: readonly Port[] = [],
  everywhere: readonly Port[] = [],
): ProposedPort {
  const { port, protocol } = listener;
  const callers = new Map<string, Caller>();
  for (const { by, ...one } of here.flatMap((there) => there.callers))
    callers.set(one.description, {
      ...one,
      ...(by && { account: accounts.of(by.host, by) }),
      count: (callers.get(one.description)?.count ?? 0) + one.count,
    });
  const addresses = [...new Set([...callers.values()].flatMap(({ address }) => address ?? []))];
  const isOpen =
    addresses.length > ADDRESSES_MAX || addresses.some((one) => rangeOf(one) === "unicast");
  const openings = everywhere.map((one) => one.listener.openings ?? {});
  return {
    port,
    protocol,
    program: programOf(listener),
    isOpen,
    callers: [...callers.values()],
    ...protocolOf(listener, openings),
  };
}
