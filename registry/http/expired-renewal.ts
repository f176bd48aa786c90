// Lets a host renew with an expired certificate during a grace period, for example after being
// powered off (ADR 55). The certificate proves which host it was. The checks on whether it may be
// that host again are stricter than for a valid certificate.
import type { Clock } from "../../agent/base/clock.ts";
import { err, ok, type Result } from "../../agent/base/result.ts";
import { readCertificate, verifyChain } from "../../agent/pki/verify-chain.ts";
import type { Issuer } from "../ca/issuer.ts";
import type { Hub } from "../push/hub.ts";
import type { HostRecord, Store } from "../store/store.ts";
import { hostOf, issuedAt } from "./host-of.ts";
import type { Peer } from "./peer.ts";

export const RETURN_GRACE_DEFAULT_MS = 7 * 86_400_000;
/**
 * After startup, running hosts get this long to reconnect first, so that a clone cannot beat them.
 */
export const HOSTS_FIRST_MS = 15_000;

export interface ReturningLimits {
  /** How long after its certificate expired a host may renew. 0 disables it. */
  readonly returnGraceMs: number;
  /** This server's start time, on the monotonic clock. */
  readonly startedMs: number;
}

export interface ReturningDeps extends ReturningLimits {
  readonly store: Store;
  readonly hub: Hub;
  readonly issuer: Issuer;
  readonly clock: Clock;
  /** Whether another server has a session with the host. */
  isElsewhere(host: string): Promise<boolean>;
}

export interface Returning {
  readonly host: HostRecord;
  /** Issue time of the presented certificate. */
  readonly issuedAtMs: number;
}

export type ReturnRefusal =
  | { readonly is: "too_soon"; readonly waitMs: number }
  | { readonly is: "refused"; readonly why: string };

/**
 * Checks whether the holder of an expired certificate may renew it, and returns its host record.
 */
export async function returningHost(
  { chain }: Extract<Peer, { is: "expired" }>,
  deps: ReturningDeps,
): Promise<Result<Returning, ReturnRefusal>> {
  const { store, hub, issuer, clock, returnGraceMs } = deps;
  const refuse = (why: string) => err({ is: "refused", why } as const);
  const facts = readCertificate(chain[0] ?? "");
  if (facts === undefined) return refuse("the client certificate cannot be read");
  const { notBeforeMs, notAfterMs } = facts;
  // TLS reports "expired" for a certificate from any CA. So verify the whole chain as of its last
  // valid moment.
  const trust = { trustDomain: issuer.trustDomain, roots: issuer.trustBundle };
  const identity = await verifyChain(chain, trust, notAfterMs, "client");
  if (!identity.ok) return refuse(`the client certificate is rejected: ${identity.error}`);
  const presented = { is: "verified", ...facts, identity: identity.value } as const;
  const host = await hostOf(presented, issuer.trustDomain, store);
  if (!host.ok) return refuse(host.error);
  const { name } = host.value;
  // A host that could not store its renewals returns with the certificate on its disk (ADR 95).
  const issuedMs = hub.certificateExpiryOf(name) ?? notAfterMs;
  const storedMs = hub.storedCertificateExpiryOf(name) ?? issuedMs;
  const endedMs = storedMs === notAfterMs ? Math.max(notAfterMs, issuedMs) : notAfterMs;
  if (returnGraceMs === 0 || clock.wallMs() - endedMs > returnGraceMs) {
    const date = new Date(notAfterMs).toISOString();
    return refuse(`the host's certificate expired on ${date}, which is too long ago`);
  }
  const waitMs = deps.startedMs + HOSTS_FIRST_MS - clock.nowMs();
  if (waitMs > 0) return err({ is: "too_soon", waitMs });
  // A host that has stored a valid certificate was not off for long, and may be rebooting. Otherwise
  // only its last certificate is accepted, or the one before, because a renewal's response may have
  // been lost.
  if (storedMs > clock.wallMs() || storedMs - notAfterMs > notAfterMs - notBeforeMs)
    return refuse(
      `${name} has had newer certificates: this machine is a clone of it, or was restored`,
    );
  // Any session counts, even from the same address: a connected host would have renewed over it.
  const isSeenByOthers = deps.isElsewhere(name).catch(() => true); // Consul is unavailable: deny for now
  if ((await hub.cloneDetector.liveSession(name)) !== undefined || (await isSeenByOthers))
    return refuse(`another machine is connected as ${name}: this one is a clone of it`);
  return ok({ host: host.value, issuedAtMs: issuedAt(presented) });
}
