// Identifies the clients of an observed port: as a user or container if their host was also
// observed, otherwise by address.
import ipaddr from "ipaddr.js";
import type { Observation } from "#agent/api/operator/observation.ts";
import type { Caller, ProposedWorkload } from "#agent/api/operator/proposal.ts";

export interface Owner {
  readonly uid: number;
  readonly user?: string | undefined;
  readonly container?: string | undefined;
}

export interface ObservedCaller extends Omit<Caller, "account"> {
  /** The user or container that called. */
  readonly by?: Owner & { readonly host: string };
}

/** Makes an RFC 1123 label for a resource name, short enough to add a suffix. */
export const labelOf = (text: string): string =>
  text
    .toLowerCase()
    .replaceAll(/[^a-z0-9-]+/g, "-")
    .slice(0, 50)
    .replaceAll(/^-+|-+$/g, "") || "app";

export const ownerNameOf = ({ uid, user, container }: Owner): string =>
  labelOf(container ?? user ?? `uid-${uid}`);

export const processOf = ({ uid, user, container }: Owner): ProposedWorkload["process"] =>
  container !== undefined ? { container } : user !== undefined ? { user } : { uid };

export const rangeOf = (address: string): string => ipaddr.process(address).range();
export const isLoopback = (address: string): boolean => rangeOf(address) === "loopback";

interface Port {
  readonly protocol?: "tcp" | "udp" | undefined;
  readonly port: number;
}
const keyOf = ({ protocol = "tcp", port }: Port): string => `${protocol} ${port}`;

/** Indexes observations by port, because a malicious host controls their size. */
export class Callers {
  readonly #owners: ReadonlyMap<string, Observation>;
  readonly #opened = new Map<Observation, Map<string, Observation["opened"]>>();

  constructor(observations: readonly Observation[]) {
    this.#owners = new Map(
      observations.flatMap((one) => one.addresses.map((address) => [address, one] as const)),
    );
    for (const one of observations) this.#opened.set(one, Map.groupBy(one.opened, keyOf));
  }

  /** Returns a function that gives the callers of a port of this host. */
  of(seen: Observation): (port: Port) => readonly ObservedCaller[] {
    const own = new Set(seen.addresses);
    const containers = new Set(seen.containers?.map(({ address }) => address));
    const homeOf = ({ from }: { readonly from: string }): Observation | undefined =>
      isLoopback(from) || containers.has(from) ? seen : this.#owners.get(from);
    const found = new Map<string, readonly ObservedCaller[]>();
    for (const [key, calls] of Map.groupBy(seen.received, keyOf)) {
      const callers = [...Map.groupBy(calls, homeOf)].flatMap(([home, from]) => {
        const opened = ((home && this.#opened.get(home)?.get(key)) ?? []).filter(
          ({ to }) => own.has(to) || (home === seen && isLoopback(to)),
        );
        return callersFrom(home, from, opened, containers);
      });
      found.set(key, callers);
    }
    return (port) => found.get(keyOf(port)) ?? [];
  }
}

/**
 * Root gets no client identity, because it runs too many programs. Its calls are allowed by its
 * host's address.
 */
function callersFrom(
  home: Observation | undefined,
  received: Observation["received"],
  opened: Observation["opened"],
  containers: ReadonlySet<string>,
): readonly ObservedCaller[] {
  if (home === undefined)
    return received.map(({ from, count }) => ({
      address: from,
      count,
      description: `${from}, which was not observed`,
    }));
  const named = opened.filter(({ uid, container }) => uid !== 0 || container !== undefined);
  const byRoot = named.length < opened.length;
  const addresses = received
    .filter(({ from }) => named.length === 0 || (byRoot && !containers.has(from)))
    .map(({ from, count }) => ({
      address: from,
      count,
      description: `${byRoot ? "root" : "an unknown program"} on ${home.host} (${from})`,
    }));
  const accounts = named.map(({ uid, user, container, count }) => ({
    count,
    description: `${container === undefined ? (user ?? `uid ${uid}`) : `container ${container}`} on ${home.host}`,
    by: { uid, user, container, host: home.host },
  }));
  return [...accounts, ...addresses];
}
