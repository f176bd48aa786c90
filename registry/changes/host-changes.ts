// Changes of hosts' records, each with its line for the audit. Pure: the mesh computes them within its transaction. Undefined: there is no
// such host. No line: nothing changes.
import type { HostRecord, HostSettings } from "../store/store.ts";

export interface HostChange {
  readonly putHosts: readonly HostRecord[];
  readonly removeHosts?: readonly string[];
  readonly what: readonly string[];
}
export type ComputeHosts = (hosts: readonly HostRecord[]) => HostChange | undefined;

const NOTHING: HostChange = { putHosts: [], what: [] };

const changing =
  (name: string, change: (host: HostRecord) => HostChange): ComputeHosts =>
  (hosts) => {
    const host = hosts.find((one) => one.name === name);
    return host && change(host);
  };

export const removeHost = (name: string): ComputeHosts =>
  changing(name, () => ({ putHosts: [], removeHosts: [name], what: [`remove host ${name}`] }));

/** Removes every host for which `reasonOf` returns a reason, and writes that reason into the audit. */
export const removeHostsWhere =
  (reasonOf: (host: HostRecord) => string | undefined): ComputeHosts =>
  (hosts) => {
    const gone = hosts.flatMap((host) => {
      const reason = reasonOf(host);
      return reason === undefined ? [] : { name: host.name, reason };
    });
    const what = gone.map(({ name, reason }) => `remove host ${name}: ${reason}`);
    return { putHosts: [], removeHosts: gone.map(({ name }) => name), what };
  };

/** Replaces the host's labels and removal time with the result of `compute`. */
export const configureHost = (
  name: string,
  compute: (before: HostSettings) => HostSettings,
): ComputeHosts =>
  changing(name, (host) => {
    const { labels: _labels, removeAfterMs: _after, ...rest } = host;
    const settings = compute(host);
    const [labels, after] = [labelsText(settings), afterText(settings)];
    const what = [
      ...(labels === labelsText(host) ? [] : [`set labels of host ${name} to ${labels}`]),
      ...(after === afterText(host) ? [] : [`set removal time of host ${name} to ${after}`]),
    ];
    return what.length === 0 ? NOTHING : { putHosts: [{ ...rest, ...settings }], what };
  });

const labelsText = ({ labels = {} }: HostSettings): string =>
  Object.entries(labels)
    .map((pair) => pair.join("="))
    .sort()
    .join(" ") || "none";

const afterText = ({ removeAfterMs }: HostSettings): string =>
  removeAfterMs === undefined ? "never" : `${removeAfterMs / 1_000} s`;

/** Where its workloads are reached from now on, unless an operator stated it. */
export const setHostAddress = (name: string, address: string): ComputeHosts =>
  changing(name, (host) => {
    if (host.areAddressesPinned) return NOTHING;
    const others = host.addresses.slice(1).filter((one) => one !== address);
    const addresses = [address, ...others];
    return { putHosts: [{ ...host, addresses }], what: [`host ${name} is at ${address}`] };
  });

/** Where it is called beside its first address, and what of that other programs have. */
export const setOtherAddresses = (
  name: string,
  others: readonly string[],
  portConflicts: readonly string[],
): ComputeHosts =>
  changing(name, (host) => {
    const [first] = host.addresses;
    if (first === undefined) return NOTHING;
    const addresses = [...new Set([first, ...others])];
    const what = [
      ...(addresses.join() === host.addresses.join()
        ? []
        : [`host ${name} is also at ${others.join(", ") || "no other"}`]),
      ...(portConflicts.join() === (host.taken ?? []).join()
        ? []
        : [`host ${name} has other programs at ${portConflicts.join(", ") || "no declared port"}`]),
    ];
    return what.length === 0
      ? NOTHING
      : { putHosts: [{ ...host, addresses, taken: portConflicts }], what };
  });

/** Which of its workloads' apps are ready, of those with a probe. */
export const setReadyWorkloads = (name: string, ready: readonly string[]): ComputeHosts =>
  changing(name, (host) => {
    const before = host.ready ?? [];
    const what = [
      ...ready
        .filter((one) => !before.includes(one))
        .map((one) => `${one} is ready on host ${name}`),
      ...before
        .filter((one) => !ready.includes(one))
        .map((one) => `${one} is not ready on host ${name}`),
    ];
    return what.length === 0 ? NOTHING : { putHosts: [{ ...host, ready }], what };
  });

/** `compute` gets the service accounts that it holds. */
export const setServiceAccounts = (
  name: string,
  compute: (current: readonly string[]) => readonly string[],
): ComputeHosts =>
  changing(name, (host) => {
    const current = host.serviceAccounts;
    const serviceAccounts = compute(current);
    const what = [
      ...serviceAccounts
        .filter((one) => !current.includes(one))
        .map((one) => `grant ${one} to host ${name}`),
      ...current
        .filter((one) => !serviceAccounts.includes(one))
        .map((one) => `take ${one} from host ${name}`),
    ];
    return what.length === 0 ? NOTHING : { putHosts: [{ ...host, serviceAccounts }], what };
  });

/** With an expired certificate that was issued then. Older ones no longer count. */
export const recordHostReturn = (name: string, issuedAtMs: number, from: string): ComputeHosts =>
  changing(name, (host) => ({
    putHosts: [{ ...host, memberSinceMs: Math.max(host.memberSinceMs ?? 0, issuedAtMs) }],
    what: [`host ${name} came back from ${from} with an expired certificate`],
  }));
