// Lets a host renew with an expired certificate during a grace period, for example after being
// powered off (docs/design/trust.md). The certificate proves which host it was. The checks on
// whether it may be that host again are stricter than for a valid certificate. A certificate that a
// wrong clock dated in the future is treated alike.

import { SERVER_OPTIONS } from "#agent/api/options/server-options.ts";
import { durationMs } from "#agent/api/schema/duration.ts";
import { BACKDATE_MS, type Clock } from "#agent/base/clock.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { type CertificateFacts, readCertificate, verifyChain } from "#agent/pki/verify-chain.ts";
import type { Issuer } from "#registry/ca/issuer.ts";
import type { HostReturn } from "#registry/changes/host-changes.ts";
import { hostOf, issuedAt } from "#registry/http/host-of.ts";
import type { Peer } from "#registry/http/peer.ts";
import type { Hub } from "#registry/push/hub.ts";
import { type HostRecord, memberSince, type Store } from "#registry/store/store.ts";
import { uptimeMsAfter } from "./server-uptime.ts";

export const RETURN_GRACE_DEFAULT_MS = durationMs(SERVER_OPTIONS.returnGraceMs.default);
/**
 * After startup, running hosts get this long to reconnect first, so that a clone cannot beat them.
 */
export const HOSTS_FIRST_MS = 15_000;
const STORE_WAIT_MS = 5_000;

export interface ReturningDeps {
  /** The servers' uptime after a certificate's expiry in which its host may renew. 0 disables it. */
  readonly returnGraceMs: number;
  /** This server's start time, on the monotonic clock. */
  readonly startedMs: number;
  readonly store: Store;
  readonly hub: Hub;
  readonly issuer: Issuer;
  readonly clock: Clock;
  /** Whether another server has a session with the host. */
  isElsewhere(host: string): Promise<boolean>;
}

export interface Returning extends HostReturn {
  readonly host: HostRecord;
}

export type ReturnRefusal =
  | { readonly is: "too_soon"; readonly waitMs: number; readonly why: string }
  | { readonly is: "refused"; readonly why: string };

const refuse = (why: string) => err({ is: "refused", why } as const);
const defer = (waitMs: number, why: string) => err({ is: "too_soon", waitMs, why } as const);

/**
 * Checks whether the holder of an expired certificate may renew it, and returns its host record.
 */
export async function returningHost(
  { chain, roots }: Extract<Peer, { is: "expired" }>,
  deps: ReturningDeps,
): Promise<Result<Returning, ReturnRefusal>> {
  const { store, hub, issuer } = deps;
  const facts = readCertificate(chain[0] ?? "");
  if (facts === undefined) return refuse("the client certificate cannot be read");
  const { notAfterMs } = facts;
  // TLS reports "expired" for a certificate from any CA. So verify the whole chain as of its last
  // valid moment.
  const trust = { trustDomain: issuer.trustDomain, roots: roots ?? issuer.trustBundle };
  const identity = await verifyChain(chain, trust, notAfterMs, "client");
  if (!identity.ok) return refuse(`the client certificate is rejected: ${identity.error}`);
  const presented = { is: "verified", ...facts, identity: identity.value } as const;
  // The thief of a former root could invent names.
  const refusals = roots === undefined ? hub.refusals : undefined;
  const host = await hostOf(presented, issuer.trustDomain, store, refusals);
  if (!host.ok) return refuse(host.error);
  const found = await checkReturn(host.value, facts, deps);
  if (!found.ok && found.error.is === "refused") hub.refusals.add(host.value.name, found.error.why);
  return found;
}

async function checkReturn(
  host: HostRecord,
  facts: CertificateFacts,
  deps: ReturningDeps,
): Promise<Result<Returning, ReturnRefusal>> {
  const { hub, clock } = deps;
  const { name } = host;
  const { notAfterMs } = facts;
  if (isPastGrace(name, notAfterMs, deps)) {
    const date = new Date(notAfterMs).toISOString();
    return refuse(
      `the host's certificate expired on ${date}, which is too long ago for the server's --return-grace`,
    );
  }
  // Lowering the membership's start would readmit earlier machines with this name.
  if (host.memberSinceMs > memberSince(clock.wallMs()) + BACKDATE_MS)
    return refuse(
      `${name} joined at a time that is in this server's future: set the server's clock, or run \`meshctl host remove ${name}\` and join again`,
    );
  const waitMs = deps.startedMs + HOSTS_FIRST_MS - clock.nowMs();
  if (waitMs > 0)
    return defer(
      waitMs,
      "this server has just started, and waits for running hosts to reconnect first",
    );
  if (isSuperseded(name, facts, deps))
    return refuse(
      `${name} has had newer certificates: this machine is a clone of it, or was restored`,
    );
  // Any session counts, even from the same address: a connected host would have renewed over it.
  const isSeenByOthers = deps.isElsewhere(name).catch(() => undefined);
  if ((await hub.cloneDetector.liveSession(name)) !== undefined || (await isSeenByOthers))
    return refuse(`another machine is connected as ${name}: this one is a clone of it`);
  if ((await isSeenByOthers) === undefined)
    return defer(STORE_WAIT_MS, "this server cannot read the other servers' sessions from Consul");
  const isFromFuture = notAfterMs > clock.wallMs();
  // This also lowers a limit that an earlier return stored while the clocks were ahead.
  const minIssuedAtMs = isFromFuture ? clock.wallMs() - BACKDATE_MS : issuedAt(facts);
  return ok({ host, minIssuedAtMs, isFromFuture });
}

/** For the certificate on a full disk, the grace counts from the host's last renewal (ADR 95). */
function isPastGrace(host: string, notAfterMs: number, deps: ReturningDeps): boolean {
  const { store, hub, clock, returnGraceMs } = deps;
  const isStored = hub.storedCertificateExpiryOf(host) === notAfterMs;
  const endedMs = Math.max(notAfterMs, isStored ? (hub.certificateExpiryOf(host) ?? 0) : 0);
  const usedMs = Math.min(clock.wallMs() - endedMs, uptimeMsAfter(endedMs, store.uptime()));
  return returnGraceMs === 0 || usedMs > returnGraceMs;
}

/**
 * Whether the host has stored a newer certificate. If that is valid, the host may be rebooting.
 * Otherwise the one before is accepted too, because a renewal's response may have been lost.
 */
function isSuperseded(
  host: string,
  { notBeforeMs, notAfterMs }: CertificateFacts,
  { hub, clock }: ReturningDeps,
): boolean {
  const storedMs = hub.storedCertificateExpiryOf(host) ?? hub.certificateExpiryOf(host);
  if (storedMs === undefined || storedMs === notAfterMs) return false;
  return storedMs > clock.wallMs() || storedMs - notAfterMs > notAfterMs - notBeforeMs;
}
