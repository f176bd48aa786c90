// Computes changes to host records, each with its audit lines. Pure: Mesh runs them inside its
// transaction. A result of undefined means that the host does not exist; no audit line means no
// change.

import { PROBES_PER_HOST_MAX } from "#agent/api/schema/constants.ts";
import { WHOLE_HOST } from "#agent/api/session/drain.ts";
import { generationOf } from "#registry/ca/membership-serial.ts";
import { withNextGeneration } from "#registry/revocation/ended-identities.ts";
import { AUDIT_INFIX, AUDIT_PREFIX } from "#registry/store/audit-classes.ts";
import { findMachine } from "#registry/store/machines.ts";
import type { HostRecord, HostSettings, MeshState, TableChanges } from "#registry/store/store.ts";

export interface HostChange extends TableChanges<"machines"> {
  readonly putHosts: readonly HostRecord[];
  readonly removeHosts?: readonly string[];
  readonly actions: readonly string[];
}
export type ComputeHosts = (hosts: readonly HostRecord[]) => HostChange | undefined;

const NOTHING: HostChange = { putHosts: [], actions: [] };

const notIn = (known: readonly string[], items: readonly string[]): string[] =>
  items.filter((item) => !known.includes(item));

/** Changes the host of that name, if there is one. */
export const changing =
  (
    name: string,
    change: (host: HostRecord, all: readonly HostRecord[]) => HostChange,
  ): ComputeHosts =>
  (hosts) => {
    const host = hosts.find((one) => one.name === name);
    return host && change(host, hosts);
  };

export const removeHost = (name: string): ComputeHosts =>
  changing(name, () => ({
    putHosts: [],
    removeHosts: [name],
    actions: [`${AUDIT_PREFIX.removeHost}${name}`],
  }));

/** The machine of a host that leaves by itself may join again with any key. */
export function releaseMachine(name: string, state: MeshState): TableChanges<"machines"> {
  const { group, joinedAtMs = 0 } = state.hosts.find((host) => host.name === name) ?? {};
  const id = group?.machine;
  if (id === undefined) return {};
  const { evidence = "" } = findMachine(id, state);
  return { putMachines: [{ id, host: name, evidence, joinedAtMs }] };
}

/** Removes every host for which `reasonOf` returns a reason, and writes that reason into the audit. */
export const removeHostsWhere =
  (reasonOf: (host: HostRecord) => string | undefined): ComputeHosts =>
  (hosts) => {
    const gone = hosts.flatMap((host) => {
      const reason = reasonOf(host);
      return reason === undefined ? [] : { name: host.name, reason };
    });
    const actions = gone.map(({ name, reason }) => `${AUDIT_PREFIX.removeHost}${name}: ${reason}`);
    return { putHosts: [], removeHosts: gone.map(({ name }) => name), actions };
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
    const actions = [
      ...(labels === labelsText(host) ? [] : [`set labels of host ${name} to ${labels}`]),
      ...(after === afterText(host) ? [] : [`set removal time of host ${name} to ${after}`]),
    ];
    return actions.length === 0 ? NOTHING : { putHosts: [{ ...rest, ...settings }], actions };
  });

const labelsText = ({ labels = {} }: HostSettings): string =>
  Object.entries(labels)
    .map((pair) => pair.join("="))
    .sort()
    .join(" ") || "none";

const afterText = ({ removeAfterMs }: HostSettings): string =>
  removeAfterMs === undefined ? "never" : `${removeAfterMs / 1_000} s`;

/** Sets the host's primary address, unless an operator pinned its addresses. */
export const setHostAddress = (name: string, address: string): ComputeHosts =>
  changing(name, (host) => {
    if (host.areAddressesPinned) return NOTHING;
    const others = host.addresses.slice(1).filter((one) => one !== address);
    const addresses = [address, ...others];
    return { putHosts: [{ ...host, addresses }], actions: [`host ${name} is at ${address}`] };
  });

export interface DrainRequest {
  readonly name: string;
  /** See HostRecord.drained. */
  readonly entry: string;
  readonly isDrained: boolean;
  readonly isForced: boolean;
}

export const setDrained = ({ name, entry, isDrained, isForced }: DrainRequest): ComputeHosts =>
  changing(name, ({ drained: before = [], ...host }) => {
    if (before.includes(entry) === isDrained) return NOTHING;
    const drained = isDrained
      ? [...before, entry].sort()
      : before.filter((other) => other !== entry);
    const subject = `${entry === WHOLE_HOST ? "" : `${entry} on `}host ${name}`;
    return {
      putHosts: [drained.length === 0 ? host : { ...host, drained }],
      actions: [`${isDrained ? "drain" : "undrain"} ${subject}${isForced ? " (forced)" : ""}`],
    };
  });

/** Applies the results of a host's probes. Unlisted probes keep their state. */
export const reportReadiness = (
  name: string,
  report: Readonly<Record<"ready" | "unready", readonly string[]>>,
): ComputeHosts =>
  changing(name, (host) => {
    const before = host.ready ?? [];
    const ready = [...new Set([...before, ...report.ready]).difference(new Set(report.unready))]
      .sort()
      .slice(0, PROBES_PER_HOST_MAX);
    const actions = [
      ...notIn(before, ready).map((probe) => `${probe} is ready on host ${name}`),
      ...notIn(ready, before).map((probe) => `${probe} is not ready on host ${name}`),
    ];
    return actions.length === 0 ? NOTHING : { putHosts: [{ ...host, ready }], actions };
  });

/**
 * Replaces the host's service accounts with the result of `compute`, which receives the current
 * ones.
 */
export const setServiceAccounts = (
  name: string,
  compute: (current: readonly string[]) => readonly string[],
): ComputeHosts =>
  changing(name, (host) => {
    const current = host.serviceAccounts;
    const serviceAccounts = compute(current);
    const actions = [
      ...notIn(current, serviceAccounts).map((account) => `grant ${account} to host ${name}`),
      ...notIn(serviceAccounts, current).map((account) => `take ${account} from host ${name}`),
    ];
    return actions.length === 0 ? NOTHING : { putHosts: [{ ...host, serviceAccounts }], actions };
  });

/** Revokes the current certificates of these accounts. The host keeps its grants, and gets new ones. */
export const reissueCertificates = (name: string, accounts: readonly string[]): ComputeHosts =>
  changing(name, (host) => {
    const grants = accounts.map((account) => ({
      account,
      generation: generationOf(host, account),
    }));
    return {
      putHosts: [grants.reduce(withNextGeneration, host)],
      actions: accounts.map((one) => `revoke the certificates of ${one} on host ${name}`),
    };
  });

export interface HostReturn {
  /** See HostRecord. */
  readonly minIssuedAtMs: number;
  /** The presented certificate is not valid yet. Otherwise it has expired. */
  readonly isFromFuture: boolean;
}

/** Records that the host returned with an invalid certificate, from the address `from`. */
export const recordHostReturn = (
  name: string,
  { minIssuedAtMs, isFromFuture }: HostReturn,
  from: string,
): ComputeHosts =>
  changing(name, (host) => ({
    putHosts: [{ ...host, minIssuedAtMs }],
    actions: [
      `host ${name}${AUDIT_INFIX.cameBack}from ${from} with ${isFromFuture ? "a certificate from the future" : "an expired certificate"}`,
    ],
  }));
