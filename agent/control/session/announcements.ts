// Receives a config server's announcement of its address. Any peer can send one, so the agent
// verifies few of them, and only while it has no session.
import type { Announcement, AnnouncementReply } from "#agent/api/session/restore.ts";
import { isUrlList } from "#agent/api/session/server-list.ts";
import type { SignedManifest } from "#agent/api/session/session.ts";
import { BACKDATE_MS, type Clock } from "#agent/base/clock.ts";
import { type Budget, KeyedRateLimiter } from "#agent/base/keyed-rate-limiter.ts";
import type { Log } from "#agent/base/log.ts";
import { networkOf } from "#agent/base/net/ip-text.ts";
import { sha256OfAnchor } from "#agent/io/trust-anchor.ts";
import type { TrustRoots } from "#agent/pki/trust-bundle.ts";
import type { VerifySigned } from "./delta-reader.ts";
import type { ServerSession } from "./server-session.ts";

const ANNOUNCEMENT_CHARS_MAX = 32_768;
/** Each verification costs several milliseconds. */
const VERIFICATIONS: Budget = { burst: 32, refillMs: 200 };
/** For each sender's network, so that its forgeries leave verifications for the server. */
const FAILURES: Budget = { burst: 8, refillMs: 10_000 };
/** Following a root's successors counts as this many verifications. */
const OTHER_ROOT_COST = 4;

export interface AnnouncementDeps {
  readonly session: Pick<ServerSession, "status" | "moveTo">;
  readonly choice: { readonly servers: readonly string[] };
  readonly trust: TrustRoots;
  readonly verifySigned: VerifySigned;
  readonly clock: Clock;
  readonly log: Log;
  /** See recoverRoots(). */
  updateRoots(server: string): Promise<void>;
}

export class Announcements {
  readonly #deps: AnnouncementDeps;
  readonly #verifications: KeyedRateLimiter;
  readonly #failures: KeyedRateLimiter;
  #newestIssuedAtMs = 0;

  constructor(deps: AnnouncementDeps) {
    this.#deps = deps;
    this.#verifications = new KeyedRateLimiter(VERIFICATIONS, deps.clock);
    this.#failures = new KeyedRateLimiter(FAILURES, deps.clock);
  }

  /**
   * Returns undefined for a malformed or outdated announcement. It calls `forward` later, if the
   * announcement is authentic and new. `address` is the sender's IP address.
   */
  receive(text: string, address: string, forward: () => void): AnnouncementReply | undefined {
    const { session, trust, clock, log } = this.#deps;
    const parsed = parseAnnouncement(text);
    if (parsed === undefined) return undefined;
    if (session.status.state === "open") return "connected";
    const { signed, announcedUrls, caSha256, issuedAtMs } = parsed;
    if (issuedAtMs <= this.#newestIssuedAtMs) return "received";
    if (Math.abs(clock.wallMs() - issuedAtMs) > BACKDATE_MS) return undefined;
    const isTrusted = trust.roots.some((root) => sha256OfAnchor(root) === caSha256);
    const reply = isTrusted ? "received" : "other_root";
    const [sender, cost] = [networkOf(address), isTrusted ? 1 : OTHER_ROOT_COST];
    if (this.#failures.take(sender, cost) > 0 || this.#verifications.take("", cost) > 0)
      return reply;
    // The host may also have missed a rotation.
    Promise.try(() =>
      isTrusted ? undefined : this.#deps.updateRoots(senderUrl(address, announcedUrls)),
    )
      .then(() => this.#deps.verifySigned(signed))
      .then((verified) => {
        if (!verified.ok) throw new Error(verified.error);
        this.#failures.refund(sender, cost);
        this.#newestIssuedAtMs = Math.max(this.#newestIssuedAtMs, issuedAtMs);
        // Known URLs keep their turn and their backoff, which spreads the agents after a server's restart.
        const isNew = announcedUrls.some((url) => !this.#deps.choice.servers.includes(url));
        if (isNew && session.status.state !== "open") session.moveTo(announcedUrls);
        forward();
      })
      .catch((cause: unknown) => log.debug("announcement rejected", { cause: String(cause) }));
    return reply;
  }
}

/** Uses only the announced port, so an unverified announcement cannot direct a request to a third party. */
function senderUrl(address: string, [first = ""]: readonly string[]): string {
  return `https://${address.includes(":") ? `[${address}]` : address}:${new URL(first).port || 443}`;
}

function parseAnnouncement(text: string): (Announcement & { signed: SignedManifest }) | undefined {
  if (text.length > ANNOUNCEMENT_CHARS_MAX) return undefined;
  try {
    const { payload, signature, certificates } = JSON.parse(text);
    const { announcedUrls, caSha256, issuedAtMs } = JSON.parse(payload);
    if (!Array.isArray(certificates) || !isUrlList(announcedUrls)) return undefined;
    const texts = [payload, signature, caSha256, ...certificates];
    if (!Number.isFinite(issuedAtMs) || texts.some((one) => typeof one !== "string"))
      return undefined;
    return { announcedUrls, caSha256, issuedAtMs, signed: { payload, signature, certificates } };
  } catch {
    return undefined;
  }
}
