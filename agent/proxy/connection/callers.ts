// Whom a connection belongs to, for caller-shares.ts, and what logs call that caller.
import { networkOf } from "../../base/net/ip-text.ts";
import type { MeshPeer, Stream } from "../../base/net/net.ts";
import type { CallerShares, Share } from "./caller-shares.ts";

/** Their users divide it. */
export const NO_WORKLOAD = "programs of no workload";
/** Together they have the part of one caller; their addresses divide it. */
const EXTERNAL_CLIENTS = "outsiders";

/** A program of this host, by the listener that the kernel chose for it. Those of no workload share one: there `userOf` says whose it is,
 *  which costs a question to the kernel, and so is asked only when connections become scarce. */
export function callerOfProgram(
  shares: CallerShares,
  { name, workload }: { readonly name: string; readonly workload: number | undefined },
  userOf?: () => number | undefined,
): Share {
  if (workload !== undefined) return shares.of(name);
  if (userOf === undefined || !shares.isScarce) return shares.of(name, "any user");
  // The kernel does not find a client whose port the redirect had to change because another connection had it. Such clients get a share of
  // their own: the one of "any user" may be used up.
  const user = userOf();
  return shares.of(name, user === undefined ? "unknown user" : `uid ${user}`);
}

/** Another host of the mesh, however many identities it holds. */
export const callerOfPeer = (
  shares: CallerShares,
  { identity }: MeshPeer,
  { peerAddress }: Pick<Stream, "peerAddress">,
): Share => shares.of(peerAddress, identity);

/** It has proven nothing. */
export const externalCaller = (
  shares: CallerShares,
  { peerAddress }: Pick<Stream, "peerAddress">,
): Share => externalCallerIn(shares, networkOf(peerAddress));

/** `network`: as networkOf() has it. */
export const externalCallerIn = (shares: CallerShares, network: string): Share =>
  shares.of(EXTERNAL_CLIENTS, network);

export function describeCaller({ key, parent }: Share): string {
  if (parent?.parent === undefined) return `${key}`;
  if (parent.key === EXTERNAL_CLIENTS) return `${key} (outside of the mesh)`;
  return parent.key === NO_WORKLOAD ? `${parent.key} (${key})` : `host ${parent.key} (${key})`;
}
