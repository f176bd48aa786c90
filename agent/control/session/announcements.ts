// Receives a config server's announcement of its address. Any peer can send one, so the agent
// verifies few of them, and only while it has no session.
import type { Announcement, AnnouncementReply } from "../../api/session/restore.ts";
import { isUrlList } from "../../api/session/server-list.ts";
import type { SignedManifest } from "../../api/session/session.ts";
import { BACKDATE_MS, type Clock } from "../../base/clock.ts";
import type { Log } from "../../base/log.ts";
import { sha256OfCertificate } from "../../pki/pem.ts";
import type { TrustRoots } from "../../pki/trust-bundle.ts";
import type { VerifySigned } from "./delta-reader.ts";
import type { ServerSession } from "./server-session.ts";

const ANNOUNCEMENT_CHARS_MAX = 32_768;
/** The shortest time between two verifications. Each costs several milliseconds. */
const VERIFY_INTERVAL_MS = 200;

export interface AnnouncementDeps {
  readonly session: Pick<ServerSession, "status" | "moveTo">;
  readonly choice: { readonly servers: readonly string[] };
  readonly trust: TrustRoots;
  readonly verifySigned: VerifySigned;
  readonly clock: Clock;
  readonly log: Log;
}

export class Announcements {
  readonly #deps: AnnouncementDeps;
  #verifiedAtMs = Number.NEGATIVE_INFINITY;
  #newestIssuedAtMs = 0;

  constructor(deps: AnnouncementDeps) {
    this.#deps = deps;
  }

  /**
   * Returns undefined for a malformed or surplus announcement. It calls `forward` later, if the
   * announcement is authentic and new.
   */
  receive(text: string, forward: () => void): AnnouncementReply | undefined {
    const { session, trust, clock, log } = this.#deps;
    const parsed = parseAnnouncement(text);
    if (parsed === undefined) return undefined;
    if (session.status.state === "open") return "connected";
    const { signed, announcedUrls, caSha256, issuedAtMs } = parsed;
    if (issuedAtMs <= this.#newestIssuedAtMs) return "received";
    if (Math.abs(clock.wallMs() - issuedAtMs) > BACKDATE_MS) return undefined;
    if (clock.nowMs() - this.#verifiedAtMs < VERIFY_INTERVAL_MS) return undefined;
    this.#verifiedAtMs = clock.nowMs();
    this.#deps
      .verifySigned(signed)
      .then((verified) => {
        if (!verified.ok) throw new Error(verified.error);
        this.#newestIssuedAtMs = Math.max(this.#newestIssuedAtMs, issuedAtMs);
        // Known URLs keep their turn and their backoff, which spreads the agents after a server's restart.
        const isNew = announcedUrls.some((url) => !this.#deps.choice.servers.includes(url));
        if (isNew && session.status.state !== "open") session.moveTo(announcedUrls);
        forward();
      })
      .catch((cause: unknown) => log.debug("announcement rejected", { cause: String(cause) }));
    return trust.roots.some((root) => sha256OfCertificate(root) === caSha256)
      ? "received"
      : "other_root";
  }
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
