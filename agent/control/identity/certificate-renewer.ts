// Obtains and renews the certificates of this host and its workloads. Keys are generated locally,
// and the config server signs them over mTLS. Renewal starts at renewalAgeMs(), by proof of
// possession. One task runs at a time:
//
//   wanted --due--> requesting --issued and verified--> issued --renewal age + jitter--> due
//                      \--rejected or unreachable--> retry with backoff; the old certificate stays
//
// A rejected batch is retried one identity at a time, so that one identity outside the grant does
// not block the others.
//
// A corrected clock heals everything (docs/design/trust.md). No wall time is scheduled: each poll
// compares the certificates with the clock, and retries use monotonic time. The previous
// certificate is kept, and is used while only it is valid.

import type { CertificateRequest } from "#agent/api/messages/host-requests.ts";
import { hostIdentity } from "#agent/api/schema/spiffe.ts";
import type { CertificateResponse } from "#agent/api/session/session.ts";
import { parseTrustUpdate, type Successor, type TrustUpdate } from "#agent/api/session/trust.ts";
import { assert } from "#agent/base/assert.ts";
import { Backoff } from "#agent/base/backoff.ts";
import { BACKDATE_MS, type Random } from "#agent/base/clock.ts";
import { messageOf } from "#agent/base/errors.ts";
import { isTexts } from "#agent/base/format/json-values.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import type { RuntimeDeps } from "#agent/base/runtime-deps.ts";
import { renewalAgeMs } from "#agent/contracts/certificates/expiry.ts";
import type { RequestFailure, ServerClient } from "#agent/control/client/server-client.ts";
import { endsAtRoot, type TrustBundle } from "#agent/pki/trust-bundle.ts";
import type { IdentityFiles, IssuedIdentity, StoredIdentity } from "./identity-files.ts";

export type Validity = Pick<IssuedIdentity, "notBeforeMs" | "notAfterMs">;

/** The lazily loaded parts of pki. Starting from disk needs none of them. */
export interface CertificateMaker {
  createCsr(identity: string): Promise<{ readonly csrPem: string; readonly keyPem: string }>;
  /** Verifies an issued chain against the request. The error describes the mismatch. */
  check(
    request: { readonly identity: string; readonly keyPem: string },
    certificates: readonly string[],
    roots: readonly string[],
  ): Promise<Result<Validity, string>>;
}

export interface IdentityConfig {
  readonly host: string;
}
export interface IdentityDeps extends RuntimeDeps {
  readonly files: IdentityFiles;
  readonly client: ServerClient;
  readonly maker: CertificateMaker;
  readonly revocations?: { isRevoked(issued: IssuedIdentity): boolean } | undefined;
  readonly trust: TrustBundle;
  readonly random: Random;
  /**
   * Receives all usable identities, the host's own first. Called after boot() and after every
   * change.
   */
  onIdentities(identities: readonly IssuedIdentity[]): void;
  /** Called when the server has sent new roots. `trust` already contains them. */
  onTrust(trust: TrustBundle): void;
  /** See CertificateRequest.joinKeySignature. */
  signWithJoinKey?(leafPem: string, csrs: readonly string[]): Promise<string | undefined>;
}

/** The server's batch limit. */
export const CSRS_PER_REQUEST_MAX = 64;
export const RETRY_BASE_MS = 1_000;
export const RETRY_MAX_MS = 60_000;
/** The longest backoff once a certificate is about to expire, because traffic then depends on it. */
export const URGENT_RETRY_MAX_MS = 10_000;
/** The longest time until the renewer notices that the clock was set. */
export const POLL_INTERVAL_MS = 5_000;
/** A change of the wall clock by more than this ends the backoff. */
const CLOCK_STEP_MS = 60_000;
/** Spreads the renewals of hosts that joined together over this share of the renewal age. */
const JITTER_SHARE = 0.2;
/** Renewal failures are logged as errors once less than this lifetime remains. */
const ALARM_MS = 3_600_000;

interface Wanted {
  current: IssuedIdentity | undefined;
  previous: IssuedIdentity | undefined;
  /** `current` or `previous`, as of the last poll. */
  inUse: IssuedIdentity | undefined;
  /** Renewal is due at this wall time, which follows from the certificate's dates. */
  renewAtWallMs: number;
  /** Renewal is also due at this monotonic time, in case the wall clock is behind. */
  renewAtMs: number;
  /** `current` is not under the issuing root. */
  hasOtherRoot: boolean;
  /** The earliest next attempt; monotonic. */
  retryAtMs: number;
  readonly backoff: Backoff;
  /** Earliest retry, from the server's Retry-After; monotonic. */
  notBeforeMs: number;
}

const isValid = (validity: Validity | undefined, wallMs: number): boolean =>
  validity !== undefined && validity.notBeforeMs <= wallMs && wallMs <= validity.notAfterMs;

export class CertificateRenewer {
  readonly #deps: IdentityDeps;
  readonly #own: string;
  readonly #wanted = new Map<string, Wanted>();
  readonly #task: PeriodicTask;
  /** Wall time minus monotonic time at the last poll. */
  #clockOffsetMs: number | undefined;
  #update: TrustUpdate | undefined;
  #isRequesting = false;
  #isStarted = false;
  /** A request since the last new identity found the server unreachable, or was rate-limited. */
  #isServerUnavailable = false;
  /** Resolves the latest setIdentities(). */
  #waiting: (() => void) | undefined;

  constructor(config: IdentityConfig, deps: IdentityDeps) {
    this.#deps = deps;
    this.#own = hostIdentity(deps.trust.trustDomain, config.host);
    this.#task = new PeriodicTask({}, deps, () => this.#poll());
  }

  get identities(): readonly IssuedIdentity[] {
    const { own } = this;
    const others = [...this.#wanted.values()].flatMap(({ inUse }) =>
      inUse === undefined || inUse.identity === this.#own ? [] : [inUse],
    );
    return own === undefined ? others : [own, ...others];
  }

  /** When the first certificate in use expires, in Unix milliseconds. Revoked ones do not count. */
  get firstExpiryMs(): number | undefined {
    const ends = this.identities.flatMap(({ isRevoked, notAfterMs }) =>
      isRevoked ? [] : notAfterMs,
    );
    return ends.length === 0 ? undefined : Math.min(...ends);
  }

  /**
   * True while an identity awaits the response to its first request. That ends in bounded time,
   * because each request has a timeout.
   */
  get isIssuing(): boolean {
    return (
      this.#isStarted &&
      !this.#isServerUnavailable &&
      isValid(this.own, this.#deps.clock.wallMs()) &&
      [...this.#wanted.values()].some(({ current, retryAtMs }) => !current && retryAtMs === 0)
    );
  }

  /** The host's own identity, which is presented to the config server. */
  get own(): IssuedIdentity | undefined {
    return this.#wanted.get(this.#own)?.inUse;
  }

  /**
   * Loads and publishes all stored identities. setIdentities() later removes the obsolete ones.
   * Sends no request.
   */
  async boot(): Promise<void> {
    for (const stored of await this.#deps.files.load()) this.#install(stored);
    if (!this.#wanted.has(this.#own)) this.#want(this.#own);
    this.#deps.onIdentities(this.identities);
  }

  start(): void {
    this.#isStarted = true;
    this.#task.start();
    this.renewRevoked();
  }

  stop(): void {
    this.#isStarted = false;
    this.#task.stop();
    this.#settle();
  }

  /**
   * Renews all certificates now, for example after a key leak or a CA change. Returns their number.
   */
  renewAll(): number {
    for (const wanted of this.#wanted.values()) wanted.renewAtMs = wanted.retryAtMs = 0;
    this.#poll();
    return this.#wanted.size;
  }

  /** The latest TrustUpdate, once all certificates are under its issuing root. */
  get trustSequence(): number | undefined {
    return [...this.#wanted.values()].some(
      (wanted) => wanted.hasOtherRoot && !this.#isRevoked(wanted),
    )
      ? undefined
      : this.#update?.sequence;
  }

  /** Replaces the roots, and renews the certificates of other roots. Ignores an older update. */
  useTrust(update: TrustUpdate): void {
    if (update.sequence <= (this.#update?.sequence ?? -1) || !this.#replaceRoots(update.roots))
      return;
    this.#update = update;
    const delayMs = update.spreadMs * this.#deps.random.unit();
    for (const wanted of this.#wanted.values()) {
      this.#checkRoot(wanted, delayMs);
      if (wanted.hasOtherRoot) this.#endBackoff(wanted);
    }
    this.#poll();
  }

  /**
   * Call before useTrust() with the successor's update. Only a compromised root is removed in the
   * same step, because MeshTls then resets the open connections.
   */
  useSuccessor({ successorPem, isCompromised }: Successor): void {
    this.#update = undefined; // its sequence number came from a server of the retired root
    this.#replaceRoots([...(isCompromised ? [] : this.#deps.trust.roots), successorPem]);
  }

  #checkRoot(wanted: Wanted, delayMs: number): void {
    const root = this.#update?.roots[this.#update.issuing];
    if (root === undefined || wanted.current === undefined) return;
    wanted.hasOtherRoot = !endsAtRoot(wanted.current.certificates, root);
    if (wanted.hasOtherRoot)
      wanted.renewAtMs = Math.min(wanted.renewAtMs, this.#deps.clock.nowMs() + delayMs);
  }

  /** Marks and renews the revoked certificates. The server decides whether the grant remains. */
  renewRevoked(): void {
    for (const wanted of this.#wanted.values()) {
      if (!wanted.current || wanted.current.isRevoked || !this.#isRevoked(wanted)) continue;
      this.#install(wanted.current);
      this.#deps.onIdentities(this.identities);
    }
    this.#poll();
  }

  #isRevoked({ current }: Wanted): boolean {
    return current !== undefined && this.#deps.revocations?.isRevoked(current) === true;
  }

  /** Like setIdentities(), but deletes none. */
  addIdentities(identities: readonly string[]): void {
    void this.setIdentities([...this.#wanted.keys(), ...identities]);
  }

  /**
   * Sets the SPIFFE IDs of the local workloads, and deletes all others, also from disk. Resolves
   * when all have a certificate. A rejection can delay that indefinitely, so callers need a
   * timeout. Before start(), it resolves at once.
   */
  setIdentities(identities: readonly string[]): Promise<void> {
    const local = new Set([...identities, this.#own]);
    for (const identity of local) if (!this.#wanted.has(identity)) this.#want(identity);
    this.#retrySoon();
    const gone = [...this.#wanted.keys()].filter((identity) => !local.has(identity));
    const lost = gone.filter((identity) => this.#wanted.get(identity)?.current !== undefined);
    for (const identity of gone) this.#wanted.delete(identity);
    for (const identity of lost) this.#deps.files.remove(identity);
    if (lost.length > 0) this.#deps.onIdentities(this.identities);
    this.#poll();
    this.#waiting?.(); // release the previous caller
    return new Promise((resolve) => {
      this.#waiting = resolve;
      this.#settle();
    });
  }

  /**
   * A new version may contain the missing grant, so workloads without a certificate retry at once.
   */
  #retrySoon(): void {
    for (const wanted of this.#wanted.values())
      if (wanted.current === undefined || wanted.renewAtMs === 0) this.#endBackoff(wanted);
  }

  #endBackoff(wanted: Wanted): void {
    const soonMs = this.#deps.clock.nowMs() + RETRY_BASE_MS;
    if (wanted.retryAtMs <= soonMs) return;
    wanted.backoff.reset();
    wanted.retryAtMs = Math.max(wanted.notBeforeMs, soonMs);
  }

  #settle(): void {
    const isComplete = [...this.#wanted.values()].every(({ current }) => current !== undefined);
    if (!isComplete && this.#isStarted) return;
    this.#waiting?.();
    this.#waiting = undefined;
  }

  #want(identity: string): void {
    this.#isServerUnavailable = false;
    const backoff = new Backoff({ baseMs: RETRY_BASE_MS, maxMs: RETRY_MAX_MS }, this.#deps.random);
    this.#wanted.set(identity, {
      current: undefined,
      previous: undefined,
      inUse: undefined,
      renewAtWallMs: 0,
      renewAtMs: 0,
      hasOtherRoot: false,
      retryAtMs: 0,
      backoff,
      notBeforeMs: 0,
    });
  }

  /** `isNew`: the certificate has just been issued. */
  #install({ previous, ...current }: StoredIdentity, isNew = false): void {
    if (!this.#wanted.has(current.identity)) this.#want(current.identity);
    const wanted = this.#wanted.get(current.identity);
    assert(wanted !== undefined, "an installed certificate has its renewal state");
    const { clock, random, files } = this.#deps;
    const signedAtMs = Math.min(current.issuedAtMs, current.notBeforeMs + BACKDATE_MS);
    const afterMs =
      renewalAgeMs(current.notAfterMs - signedAtMs) * (1 + JITTER_SHARE * random.unit());
    // If a new certificate looks due, the clocks differ, and an immediate renewal would not help.
    // Renewal is then due after half of the remaining time.
    const wallMs = clock.wallMs();
    const isSkewed = isNew && signedAtMs + afterMs <= wallMs;
    wanted.current = current;
    wanted.previous = previous;
    wanted.renewAtWallMs = isSkewed ? (wallMs + current.notAfterMs) / 2 : signedAtMs + afterMs;
    wanted.renewAtMs = clock.nowMs() + afterMs;
    if (this.#isRevoked(wanted)) {
      wanted.current = { ...current, isRevoked: true };
      wanted.previous = undefined;
      wanted.renewAtMs = 0;
      // A new join may already have replaced the host's own file.
      if (!current.isRevoked && current.identity !== this.#own) files.write(wanted.current);
    }
    wanted.retryAtMs = isNew ? clock.nowMs() + RETRY_BASE_MS : 0;
    wanted.backoff.reset();
    this.#checkRoot(wanted, POLL_INTERVAL_MS); // a lagging server may have signed it
    this.#choose(wanted);
  }

  /** Selects the certificate to use. Returns true if the selection has changed. */
  #choose(wanted: Wanted): boolean {
    const { current, previous, inUse } = wanted;
    const wallMs = this.#deps.clock.wallMs();
    wanted.inUse = !isValid(current, wallMs) && isValid(previous, wallMs) ? previous : current;
    return wanted.inUse !== inUse;
  }

  /** Time until the next request for this identity. It is due if the result is not positive. */
  #dueInMs({ current, renewAtWallMs, renewAtMs, retryAtMs }: Wanted): number {
    const [nowMs, wallMs] = [this.#deps.clock.nowMs(), this.#deps.clock.wallMs()];
    const leftMs = isValid(current, wallMs)
      ? Math.min(renewAtWallMs - wallMs, renewAtMs - nowMs)
      : 0;
    return Math.max(leftMs, retryAtMs - nowMs);
  }

  /** Adapts the selection and the backoff to the current wall time. */
  #followClock(): void {
    const { clock, onIdentities } = this.#deps;
    const all = [...this.#wanted.values()];
    const offsetMs = clock.wallMs() - clock.nowMs();
    if (Math.abs(offsetMs - (this.#clockOffsetMs ?? offsetMs)) > CLOCK_STEP_MS)
      for (const wanted of all) this.#endBackoff(wanted);
    this.#clockOffsetMs = offsetMs;
    if (all.filter((wanted) => this.#choose(wanted)).length > 0) onIdentities(this.identities);
  }

  /** Requests the certificates that are due, and schedules the next check. */
  #poll(): void {
    if (!this.#isStarted || this.#isRequesting) return;
    this.#followClock();
    // Without a valid host certificate (after days powered off), the server renews only the host's
    // own identity. That certificate then authenticates the other requests.
    const isOwnFirst = this.own !== undefined && !isValid(this.own, this.#deps.clock.wallMs());
    const open = [...this.#wanted]
      .filter(([identity]) => !isOwnFirst || identity === this.#own)
      .map(([identity, wanted]) => [identity, this.#dueInMs(wanted)] as const);
    const due = open.filter(([, inMs]) => inMs <= 0).map(([identity]) => identity);
    if (due.length > 0) {
      this.#isRequesting = true;
      this.#renew(due.slice(0, CSRS_PER_REQUEST_MAX))
        .catch((cause: unknown) => this.#postpone(due, messageOf(cause)))
        .finally(() => {
          this.#isRequesting = false;
          void this.#task.request();
        });
      return;
    }
    const nextMs = Math.min(...open.map(([, inMs]) => inMs));
    this.#task.schedule(Math.min(POLL_INTERVAL_MS, nextMs));
  }

  async #renew(identities: readonly string[]): Promise<void> {
    const result = await this.#request(identities);
    this.#isServerUnavailable = !result.ok && result.error.is !== "refused";
    if (result.ok) {
      if (result.value > 0) this.#deps.onIdentities(this.identities);
      this.#settle();
      return;
    }
    if (result.error.is === "refused" && identities.length > 1) {
      for (const identity of identities) await this.#renew([identity]);
      return;
    }
    const { error } = result;
    this.#postpone(
      identities,
      error.is === "refused"
        ? [
            `${error.code}: ${error.message}`,
            ...(error.hint === undefined ? [] : [error.hint]),
          ].join("; ")
        : error.reason,
      error.is === "too_soon" ? error.retryAfterMs : 0,
    );
  }

  /** Resolves to the number of certificates issued. */
  async #request(identities: readonly string[]): Promise<Result<number, RequestFailure>> {
    assert(this.#isRequesting, "certificates are requested by one task at a time");
    const { client, maker, trust, clock, files } = this.#deps;
    const requests: { identity: string; csrPem: string; keyPem: string }[] = [];
    for (const identity of identities)
      requests.push({ identity, ...(await maker.createCsr(identity)) });
    const csrs = requests.map(({ csrPem }) => csrPem);
    const joinKeySignature = await this.#deps.signWithJoinKey?.(
      this.own?.certificates[0] ?? "",
      csrs,
    );
    const body: CertificateRequest = { csrs, joinKeySignature };
    const trustHash = trust.hash;
    const result = await client.post("/v1/certificates", body);
    if (!result.ok) return result;
    const response = readResponse(result.value, requests.length);
    if (response === undefined)
      return err({ is: "unreachable", reason: "the server's response is malformed" });
    // A server of a root that was removed meanwhile must not bring it back.
    if (trust.hash === trustHash) this.useTrust(response.trust);
    let count = 0;
    for (const [at, { identity, keyPem }] of requests.entries()) {
      const certificates = response.issued[at]?.certificates ?? [];
      const checked = await maker.check({ identity, keyPem }, certificates, trust.roots);
      if (!checked.ok) {
        this.#postpone([identity], `the issued certificate is invalid: ${checked.error}`);
        continue;
      }
      const wanted = this.#wanted.get(identity);
      if (wanted === undefined) continue; // its workload was removed meanwhile
      const { notAfterMs } = checked.value;
      const dates = { issuedAtMs: clock.wallMs(), ...checked.value };
      const issued = { identity, certificates, keyPem, ...dates, previous: wanted.inUse };
      files.write(issued);
      this.#install(issued, true);
      count++;
      this.#deps.log.info("certificate issued", {
        identity,
        notAfter: new Date(notAfterMs).toISOString(),
      });
    }
    return ok(count);
  }

  /** Returns false if the roots are invalid. */
  #replaceRoots(roots: readonly string[]): boolean {
    const { trust, log } = this.#deps;
    const replaced = trust.replace(roots);
    if (!replaced.ok)
      log.error("rejected the server's trust bundle; keeping the current one", {
        reason: replaced.error,
      });
    else if (replaced.value) {
      log.info("trust bundle replaced", { hash: trust.hash, roots: trust.roots.length });
      this.#deps.onTrust(trust);
    }
    return replaced.ok;
  }

  #postpone(identities: readonly string[], reason: string, waitMinMs = 0): void {
    const [nowMs, wallMs] = [this.#deps.clock.nowMs(), this.#deps.clock.wallMs()];
    for (const identity of identities) {
      const wanted = this.#wanted.get(identity);
      if (wanted === undefined) continue;
      wanted.notBeforeMs = nowMs + waitMinMs;
      const leftMs = (wanted.inUse?.notAfterMs ?? wallMs) - wallMs;
      const isUrgent = wanted.current !== undefined && leftMs < RETRY_MAX_MS;
      const backoffMs = wanted.backoff.nextMs(isUrgent ? URGENT_RETRY_MAX_MS : RETRY_MAX_MS);
      wanted.retryAtMs = nowMs + Math.max(waitMinMs, backoffMs);
      const level = wanted.current !== undefined && leftMs < ALARM_MS ? "error" : "warn";
      const serving =
        wanted.current === undefined
          ? "nothing"
          : leftMs > 0
            ? "the old certificate"
            : "an expired one";
      this.#deps.log[level]("no certificate yet", { identity, reason, serving });
    }
  }
}

function readResponse(value: unknown, count: number): CertificateResponse | undefined {
  const { issued, trust } = (value ?? {}) as { readonly [name: string]: unknown };
  const update = parseTrustUpdate(trust);
  if (!Array.isArray(issued) || issued.length !== count || !update.ok) return undefined;
  for (const entry of issued) {
    if (!isTexts((entry as { certificates?: unknown } | null)?.certificates)) return undefined;
  }
  return { issued: issued as CertificateResponse["issued"], trust: update.value };
}
