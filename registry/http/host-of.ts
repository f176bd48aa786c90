// Authenticates a host by its client certificate.

import { parseSpiffeId, SYSTEM_NAMESPACE } from "#agent/api/schema/spiffe.ts";
import { BACKDATE_MS } from "#agent/base/clock.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { membershipIdOf } from "#registry/ca/membership-serial.ts";
import type { HostRecord, Store } from "#registry/store/store.ts";
import type { Peer } from "./peer.ts";

/** Certificate times have a resolution of one second. */
const SECOND_MS = 1_000;
const EARLIER_MEMBER = "the client certificate belongs to an earlier host of this name";
export const NOT_A_MEMBER = "this host is not a member any more";
const HOST_ACCOUNT = "host.";

/**
 * Returns the member host that the certificate identifies, or the reason for rejection. Workload
 * and foreign certificates are rejected. `refusals` is told of a former member.
 */
export async function hostOf(
  peer: Peer,
  trustDomain: string,
  store: Store,
  refusals?: { add(host: string, reason: string): void },
): Promise<Result<HostRecord, string>> {
  if (peer.is === "none") return err("this needs the host's client certificate");
  if (peer.is === "refused") return err(`the client certificate is rejected: ${peer.reason}`);
  if (peer.is === "expired")
    return err("the client certificate is rejected: it has expired, or is not valid yet");
  const identity = parseSpiffeId(peer.identity);
  if (
    !identity.ok ||
    identity.value.trustDomain !== trustDomain ||
    identity.value.namespace !== SYSTEM_NAMESPACE ||
    !identity.value.serviceAccount.startsWith(HOST_ACCOUNT)
  ) {
    return err("the client certificate does not belong to a host of this mesh");
  }
  const name = identity.value.serviceAccount.slice(HOST_ACCOUNT.length);
  const member = checkMembership(peer, await store.host(name));
  if (!member.ok) refusals?.add(name, member.error);
  return member;
}

function checkMembership(
  peer: Extract<Peer, { is: "verified" }>,
  host: HostRecord | undefined,
): Result<HostRecord, string> {
  if (host === undefined) return err(NOT_A_MEMBER);
  if (!peer.serial.toLowerCase().startsWith(membershipIdOf(host))) return err(EARLIER_MEMBER);
  const fromMs = Math.max(host.memberSinceMs, host.minIssuedAtMs ?? 0);
  return issuedAt(peer) >= fromMs - (fromMs % SECOND_MS) ? ok(host) : err(EARLIER_MEMBER);
}

/** A certificate's issue time. notBefore is backdated for clocks that are behind. */
export const issuedAt = ({ notBeforeMs }: { readonly notBeforeMs: number }): number =>
  notBeforeMs + BACKDATE_MS;
