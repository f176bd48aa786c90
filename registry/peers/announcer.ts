// Announces this server's URLs to the hosts that have no session, so that they find it at a new
// address. Rounds become rarer, and begin again when the URLs change.
import {
  ANNOUNCEMENT_PREFIX,
  type Announcement,
  type AnnouncementReply,
} from "#agent/api/session/restore.ts";
import { isUrlList, SERVERS_MAX } from "#agent/api/session/server-list.ts";
import type { SignedManifest } from "#agent/api/session/session.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import type { RuntimeDeps } from "#agent/base/runtime-deps.ts";
import type { HostRecord } from "#registry/store/store.ts";

const CHECK_MS = 2_000;
const PAUSE_MS_MAX = 120_000;
/** Half of the gossip socket's outbound streams. */
const BATCH_HOSTS_MAX = 32;

export interface AnnouncerDeps extends RuntimeDeps {
  readonly signer: { sign(payload: string): Promise<SignedManifest> };
  readonly issuer: { readonly caSha256: string };
  ownUrls(): readonly string[];
  disconnectedHosts(): Promise<readonly HostRecord[]>;
  /** Sends a request to a host's gossip port. Resolves to undefined after a failure. */
  request(address: string, text: string): Promise<string | undefined>;
}

export class Announcer {
  readonly #deps: AnnouncerDeps;
  #replies = new Map<string, string | undefined>();
  readonly #task: PeriodicTask;
  #urls: readonly string[] = [];
  #pauseMs = 0;
  #dueAtMs = 0;

  constructor(deps: AnnouncerDeps) {
    this.#deps = deps;
    this.#task = new PeriodicTask({ everyMs: CHECK_MS }, deps, () =>
      this.#announceIfDue().catch((cause) =>
        deps.log.debug("announcement failed", { cause: String(cause) }),
      ),
    );
  }

  start(): void {
    this.#task.schedule(CHECK_MS);
  }

  stop(): void {
    this.#task.stop();
  }

  /** Whether the host sent this reply in the last round. */
  hasReplied(host: string, reply: AnnouncementReply): boolean {
    return this.#replies.get(host) === reply;
  }

  async #announceIfDue(): Promise<void> {
    const { clock, ownUrls, disconnectedHosts, request } = this.#deps;
    const urls = ownUrls().filter((url) => isUrlList([url]));
    if (urls.join() !== this.#urls.join()) this.#pauseMs = 0;
    else if (clock.nowMs() < this.#dueAtMs) return;
    this.#urls = urls;
    const hosts = await disconnectedHosts();
    const replies = new Map<string, string | undefined>();
    for (let at = 0; at < hosts.length && !this.#task.isStopped; at += BATCH_HOSTS_MAX) {
      const text = await this.#announcement();
      const batch = hosts.slice(at, at + BATCH_HOSTS_MAX).map(async ({ name, addresses }) => {
        if (addresses[0] !== undefined) replies.set(name, await request(addresses[0], text));
      });
      await Promise.all(batch);
    }
    this.#replies = replies;
    this.#pauseMs = Math.min(PAUSE_MS_MAX, this.#pauseMs + CHECK_MS);
    this.#dueAtMs = clock.nowMs() + this.#pauseMs;
  }

  async #announcement(): Promise<string> {
    const { signer, issuer, clock } = this.#deps;
    const announcement: Announcement = {
      announcedUrls: this.#urls.slice(0, SERVERS_MAX),
      caSha256: issuer.caSha256,
      // Rounded, because a host forwards each announcement with a later time.
      issuedAtMs: Math.floor(clock.wallMs() / CHECK_MS) * CHECK_MS,
    };
    return ANNOUNCEMENT_PREFIX + JSON.stringify(await signer.sign(JSON.stringify(announcement)));
  }
}
