// Maps a connection to its caller's share of the connection limit (caller-shares.ts), and names
// that caller in logs.
import { networkOf } from "#agent/base/net/ip-text.ts";
import type { MeshPeer, Stream } from "#agent/base/net/net.ts";
import type { CallerShares, Share } from "./caller-shares.ts";

/** This share is subdivided by user. */
export const NO_WORKLOAD = "programs outside any workload";
/** All external clients together have one share, subdivided by address. */
const EXTERNAL_CLIENTS = "outsiders";

/**
 * Returns the share of a local program, identified by the listener that the kernel chose. Programs
 * of no workload share one listener, so `userOf` tells them apart. It costs a kernel query and is
 * called only when connections are scarce.
 */
export function callerOfProgram(
  shares: CallerShares,
  { name, workload }: { readonly name: string; readonly workload: number | undefined },
  userOf?: () => number | undefined,
): Share {
  if (workload !== undefined) return shares.of(name);
  if (userOf === undefined || !shares.isScarce) return shares.of(name, "any user");
  // The kernel cannot find a client whose source port the redirect changed because of a collision.
  // Such clients get their own share, because the share of "any user" may be exhausted.
  const user = userOf();
  return shares.of(name, user === undefined ? "unknown user" : `uid ${user}`);
}

/**
 * Returns the share of another mesh host. A host has one share, however many identities it holds.
 */
export const callerOfPeer = (
  shares: CallerShares,
  { identity }: MeshPeer,
  { peerAddress }: Pick<Stream, "peerAddress">,
): Share => shares.of(peerAddress, identity);

/** Returns the share of an unauthenticated client. */
export const externalCaller = (
  shares: CallerShares,
  { peerAddress }: Pick<Stream, "peerAddress">,
): Share => externalCallerIn(shares, networkOf(peerAddress));

/** `network` is a result of networkOf(). */
export const externalCallerIn = (shares: CallerShares, network: string): Share =>
  shares.of(EXTERNAL_CLIENTS, network);

export function describeCaller({ key, parent }: Share): string {
  if (parent?.parent === undefined) return `${key}`;
  if (parent.key === EXTERNAL_CLIENTS) return `${key} (outside of the mesh)`;
  return parent.key === NO_WORKLOAD ? `${parent.key} (${key})` : `host ${parent.key} (${key})`;
}
