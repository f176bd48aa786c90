// A host that was off for longer than its certificate lives may renew with it all the same, for a while (record 55). The
// certificate proves which host it was. This file judges whether it may be that host again, more strictly than for a valid certificate.
import type { Clock } from "../../agent/base/clock.ts";
import { err, ok, type Result } from "../../agent/base/result.ts";
import { readCertificate, verifyChain } from "../../agent/pki/verify-chain.ts";
import type { Issuer } from "../ca/issuer.ts";
import type { Hub } from "../push/hub.ts";
import type { HostRecord, Store } from "../store/store.ts";
import { hostOf, issuedAt } from "./host-of.ts";
import type { Peer } from "./peer.ts";

export const RETURN_GRACE_DEFAULT_MS = 7 * 86_400_000;
/** After a start of this server its hosts come back first: a copy of one must not be faster. */
export const HOSTS_FIRST_MS = 15_000;

export interface ReturningLimits {
  /** How long after its certificate's end a host may renew; 0: never. */
  readonly returnGraceMs: number;
  /** Of this server; monotonic. */
  readonly startedMs: number;
}

export interface ReturningDeps extends ReturningLimits {
  readonly store: Store;
  readonly hub: Hub;
  readonly issuer: Issuer;
  readonly clock: Clock;
  /** Another server of this mesh has a session of the host. */
  isElsewhere(host: string): Promise<boolean>;
}

export interface Returning {
  readonly host: HostRecord;
  /** Of the certificate that it shows. */
  readonly issuedAtMs: number;
}

export type ReturnRefusal =
  | { readonly is: "too_soon"; readonly waitMs: number }
  | { readonly is: "refused"; readonly why: string };

export async function returningHost(
  { chain }: Extract<Peer, { is: "expired" }>,
  deps: ReturningDeps,
): Promise<Result<Returning, ReturnRefusal>> {
  const { store, hub, issuer, clock, returnGraceMs } = deps;
  const refuse = (why: string) => err({ is: "refused", why } as const);
  const facts = readCertificate(chain[0] ?? "");
  if (facts === undefined) return refuse("the client certificate cannot be read");
  const { notBeforeMs, notAfterMs } = facts;
  const expiredForMs = clock.wallMs() - notAfterMs;
  const date = new Date(notAfterMs).toISOString();
  if (expiredForMs > returnGraceMs)
    return refuse(`the host's certificate expired on ${date}, which is too long ago`);
  // TLS says "expired" of a certificate from any CA. At its last moment the whole chain must have held.
  const trust = { trustDomain: issuer.trustDomain, roots: issuer.trustBundle };
  const identity = await verifyChain(chain, trust, notAfterMs, "client");
  if (!identity.ok) return refuse(`the client certificate is refused: ${identity.error}`);
  const presented = { is: "verified", ...facts, identity: identity.value } as const;
  const host = await hostOf(presented, issuer.trustDomain, store);
  if (!host.ok) return refuse(host.error);
  const { name } = host.value;
  const waitMs = deps.startedMs + HOSTS_FIRST_MS - clock.nowMs();
  if (waitMs > 0) return err({ is: "too_soon", waitMs });
  // A host that has a valid one was not off for long: it may be rebooting. And of one that was, only the last certificate counts, or the
  // one before, since a renewal may have been lost on its way.
  const newestMs = hub.certificateExpiryOf(name) ?? notAfterMs;
  if (newestMs > clock.wallMs() || newestMs - notAfterMs > notAfterMs - notBeforeMs)
    return refuse(
      `${name} has had newer certificates: this machine is a copy of it, or was restored`,
    );
  // Also one at the same address: a host that has a session has renewed over it.
  const isSeenByOthers = deps.isElsewhere(name).catch(() => true); // Consul is away: later
  if ((await hub.cloneDetector.liveSession(name)) !== undefined || (await isSeenByOthers))
    return refuse(`another machine serves as ${name}: this one is a copy of it`);
  return ok({ host: host.value, issuedAtMs: issuedAt(presented) });
}
