// Computes the changes to host records for a host's report of its addresses
// (docs/design/sources.md). A host keeps its claim on an address that it has lost, so that agents
// go on requiring mTLS there.

import type { AddressesRequest } from "#agent/api/messages/host-requests.ts";
import {
  ADDRESSES_MAX,
  type AddressClaim,
  PORT_CONFLICTS_MAX,
} from "#agent/api/session/session.ts";
import { parseListenAddress } from "#agent/base/net/listen-address.ts";
import { advertisableAddress } from "#registry/catalog/addresses.ts";
import { claimOf } from "#registry/catalog/catalog.ts";
import type { HostRecord } from "#registry/store/store.ts";
import { type ComputeHosts, changing } from "./host-changes.ts";

/** A host keeps this many released claims, the newest. */
const RELEASED_MAX = 7;

export interface AddressReport extends AddressesRequest {
  /** The source address of the request. */
  readonly remoteAddress: string | undefined;
  /** True if that address is on the server's own machine. */
  readonly isHere: boolean;
}

/** Stores the host's other addresses, its claims, and the declared ports that other programs have bound. */
export const reportAddresses = (name: string, report: AddressReport): ComputeHosts =>
  changing(name, (before, hosts) => {
    const { addresses: own, remoteAddress: source = "", isHere, needsWitness } = report;
    const rivals = rivalsOf(before, source, hosts);
    const released = withReleases(before, own);
    // An address must be both listed by the host and observed as the source, which excludes NAT. On
    // the server's machine every address works, so there it must be one that another host has proven.
    const isProven =
      own.includes(source) && (!isHere || rivals.some((one) => claimOf(one, source)));
    const [claimed = released, ...others] = isProven ? withProof(released, source, rivals) : [];
    // A new container bridge alone creates no version.
    const { unverifiedAddresses: known = [] } = before;
    const isNew =
      needsWitness !== undefined && ![...known, ...claimed.addresses].includes(needsWitness);
    const listed = withUnverified(claimed, isNew ? own : known.filter((one) => own.includes(one)));
    const after = withPortConflicts(listed, report.portConflicts ?? []);
    const actions = actionsOf(before, after);
    return { putHosts: actions.length === 0 ? [] : [after, ...others], actions };
  });

/** Stores that a witness has reached the host at an address, unless the host has withdrawn it meanwhile. */
export const witnessed = (name: string, address: string): ComputeHosts =>
  changing(name, (before, hosts) => {
    const { addresses, unverifiedAddresses = [] } = before;
    const [claimed = before, ...others] = [...addresses, ...unverifiedAddresses].includes(address)
      ? withProof(before, address, rivalsOf(before, address, hosts))
      : [];
    const after = withUnverified(claimed, unverifiedAddresses);
    const actions = actionsOf(before, after);
    return { putHosts: actions.length === 0 ? [] : [after, ...others], actions };
  });

/** A host with pinned addresses also lists those that it has released. */
export const heldAddresses = (host: HostRecord): readonly string[] =>
  host.addresses.filter((address) => claimOf(host, address)?.isHeld !== false);

const rivalsOf = (own: HostRecord, address: string, hosts: readonly HostRecord[]) =>
  hosts.filter(
    (host) => host !== own && (host.addresses.includes(address) || claimOf(host, address)),
  );

function withUnverified(
  { unverifiedAddresses: _before, ...host }: HostRecord,
  listed: readonly string[],
): HostRecord {
  const unverifiedAddresses = [...new Set(listed)].filter(
    (address) => advertisableAddress(address) === address && !host.addresses.includes(address),
  );
  return unverifiedAddresses.length === 0 ? host : { ...host, unverifiedAddresses };
}

function withReleases(host: HostRecord, own: readonly string[]): HostRecord {
  const { claims = [], areAddressesPinned } = host;
  const held = claims.filter((claim) => claim.isHeld && own.includes(claim.address));
  // Held claims come first, so the released ones stay sorted from newest to oldest.
  const released = claims
    .filter((claim) => !held.includes(claim))
    .slice(0, RELEASED_MAX)
    .map((claim) => ({ ...claim, isHeld: false }));
  const addresses = host.addresses.filter(
    (address, i) => i === 0 || areAddressesPinned || own.includes(address),
  );
  return { ...host, addresses, claims: [...held, ...released] };
}

/**
 * Returns the host, and then the rivals that had the address without a claim. They were first.
 * The result is empty if the host cannot claim the address.
 */
function withProof(
  host: HostRecord,
  address: string,
  rivals: readonly HostRecord[],
): readonly HostRecord[] {
  const known = claimOf(host, address);
  const addresses = [...new Set([...host.addresses, address])];
  // Behind NAT, the primary address is not among those that the host reports.
  const isFull = addresses.length > 1 + ADDRESSES_MAX;
  if (addresses[0] === address || advertisableAddress(address) !== address || isFull) return [];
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
  const { name, addresses, portConflicts = [], unverifiedAddresses = [] } = after;
  const textOf = (host: HostRecord): string => JSON.stringify([host.addresses, host.claims ?? []]);
  const others = heldAddresses(after).filter((address) => address !== addresses[0]);
  const unverified = unverifiedAddresses.join(", ");
  return [
    ...(textOf(before) === textOf(after)
      ? []
      : [`host ${name} is also at ${others.join(", ") || "no other"}`]),
    ...(unverified === (before.unverifiedAddresses ?? []).join(", ")
      ? []
      : [`host ${name} has yet to prove ${unverified || "no address"}`]),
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
