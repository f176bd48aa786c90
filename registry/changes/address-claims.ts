// Computes the changes to host records for a host's report of its addresses
// (docs/design/sources.md). A host keeps its claim on an address that it has lost, so that agents
// go on requiring mTLS there.

import type { AddressesRequest } from "#agent/api/messages/host-requests.ts";
import { type AddressClaim, PORT_CONFLICTS_MAX } from "#agent/api/session/session.ts";
import { parseListenAddress } from "#agent/base/net/listen-address.ts";
import { advertisableAddress } from "#registry/catalog/addresses.ts";
import { claimOf } from "#registry/catalog/catalog.ts";
import type { HostRecord } from "#registry/store/store.ts";
import type { ComputeHosts } from "./host-changes.ts";

/** Excludes the primary address. A host also keeps this many released claims, the newest. */
const OTHER_ADDRESSES_MAX = 7;

export interface AddressReport extends AddressesRequest {
  /** The source address of the request. */
  readonly remoteAddress: string | undefined;
  /** True if that address is on the server's own machine. */
  readonly isHere: boolean;
}

/** Stores the host's other addresses, its claims, and the declared ports that other programs have bound. */
export const reportAddresses =
  (name: string, report: AddressReport): ComputeHosts =>
  (hosts) => {
    const before = hosts.find((host) => host.name === name);
    if (before === undefined) return undefined;
    const { remoteAddress: source = "" } = report;
    const rivals = hosts.filter(
      (host) => host !== before && (host.addresses.includes(source) || claimOf(host, source)),
    );
    const released = withReleases(before, report.addresses);
    const [claimed = released, ...others] = isProven(released, report, rivals)
      ? withProof(released, source, rivals)
      : [];
    const after = withPortConflicts(claimed, report.portConflicts ?? []);
    const actions = actionsOf(before, after);
    return { putHosts: actions.length === 0 ? [] : [after, ...others], actions };
  };

/**
 * An address must be both listed by the host and observed as the source, which excludes NAT. On the
 * server's machine every address works, so there it must be one that another host has proven.
 */
function isProven(
  host: HostRecord,
  { addresses, remoteAddress = "", isHere }: AddressReport,
  rivals: readonly HostRecord[],
): boolean {
  const [primary, ...others] = host.addresses;
  return (
    primary !== undefined &&
    primary !== remoteAddress &&
    addresses.includes(remoteAddress) &&
    advertisableAddress(remoteAddress) === remoteAddress &&
    (others.includes(remoteAddress) || others.length < OTHER_ADDRESSES_MAX) &&
    (!isHere || rivals.some((rival) => claimOf(rival, remoteAddress)))
  );
}

function withReleases(host: HostRecord, own: readonly string[]): HostRecord {
  const { claims = [], areAddressesPinned } = host;
  const held = claims.filter((claim) => claim.isHeld && own.includes(claim.address));
  // Held claims come first, so the released ones stay sorted from newest to oldest.
  const released = claims
    .filter((claim) => !held.includes(claim))
    .slice(0, OTHER_ADDRESSES_MAX)
    .map((claim) => ({ ...claim, isHeld: false }));
  const addresses = host.addresses.filter(
    (address, i) => i === 0 || areAddressesPinned || own.includes(address),
  );
  return { ...host, addresses, claims: [...held, ...released] };
}

/** Returns the host, and then the rivals that had the address without a claim. They were first. */
function withProof(
  host: HostRecord,
  address: string,
  rivals: readonly HostRecord[],
): readonly HostRecord[] {
  const known = claimOf(host, address);
  const addresses = [...new Set([...host.addresses, address])];
  const latest = Math.max(0, ...rivals.map((rival) => claimOf(rival, address)?.lastProof ?? 0));
  if (known?.isHeld === true && known.lastProof > latest) return [{ ...host, addresses }];
  const next = Math.max(latest, known?.lastProof ?? 0) + 1;
  const earlier = { address, firstProof: next, lastProof: next, isHeld: true };
  const own = { ...earlier, firstProof: known?.firstProof ?? next + 1, lastProof: next + 1 };
  return [
    withClaim({ ...host, addresses }, own),
    ...rivals.filter((rival) => !claimOf(rival, address)).map((rival) => withClaim(rival, earlier)),
  ];
}

const withClaim = (host: HostRecord, claim: AddressClaim): HostRecord => ({
  ...host,
  claims: [claim, ...(host.claims ?? []).filter(({ address }) => address !== claim.address)],
});

/** A conflict at a released address stays, because that port was never the workload's. */
function withPortConflicts(host: HostRecord, reported: readonly string[]): HostRecord {
  const addressOf = (conflict: string): string => parseListenAddress(conflict).address;
  const conflicts = new Set([
    ...reported.filter((conflict) => host.addresses.includes(addressOf(conflict))),
    ...(host.portConflicts ?? []).filter(
      (conflict) => claimOf(host, addressOf(conflict))?.isHeld === false,
    ),
  ]);
  return { ...host, portConflicts: [...conflicts].slice(0, PORT_CONFLICTS_MAX).sort() };
}

function actionsOf(before: HostRecord, after: HostRecord): readonly string[] {
  const { name, addresses, portConflicts = [] } = after;
  const textOf = (host: HostRecord): string => JSON.stringify([host.addresses, host.claims ?? []]);
  const others = addresses.slice(1).filter((address) => claimOf(after, address)?.isHeld !== false);
  return [
    ...(textOf(before) === textOf(after)
      ? []
      : [`host ${name} is also at ${others.join(", ") || "no other"}`]),
    ...(portConflicts.join() === (before.portConflicts ?? []).join()
      ? []
      : [`host ${name} has other programs at ${portConflicts.join(", ") || "no declared port"}`]),
  ];
}

/**
 * Removes an address from every host, except as a primary address. Traffic to it then bypasses the
 * mesh, until a host proves it again. The result is undefined if no host has it.
 */
export const forgetAddress =
  (address: string): ComputeHosts =>
  (hosts) => {
    const putHosts = hosts
      .filter((host) => host.addresses.includes(address, 1) || claimOf(host, address))
      .map((host) => ({
        ...host,
        addresses: host.addresses.filter((other, i) => i === 0 || other !== address),
        claims: (host.claims ?? []).filter((claim) => claim.address !== address),
      }));
    const actions = putHosts.map(({ name }) => `forget address ${address} of host ${name}`);
    return putHosts.length === 0 ? undefined : { putHosts, actions };
  };
