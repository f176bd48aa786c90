// Records each certificate before its host receives it. Renewals must continue while the store is
// unavailable, so the records then wait in the state directory, or in memory if the disk is full.
import { X509Certificate } from "node:crypto";
import { setImmediate } from "node:timers/promises";
import { AUDIT_RECORDS_RETAINED } from "#agent/api/operator/audit.ts";
import { type Timer, within } from "#agent/base/clock.ts";
import { messageOf } from "#agent/base/errors.ts";
import type { RuntimeDeps } from "#agent/base/runtime-deps.ts";
import type { StateFiles } from "#agent/io/state-files.ts";
import type { Issued } from "#registry/ca/issuer.ts";
import type { AuditDraft } from "#registry/store/audit/segments.ts";
import type { Store } from "#registry/store/store.ts";

const PENDING_FILE = "audit-pending.json";
const PENDING_BYTES_MAX = 64 << 20;
/** Half of the retention, so that sinks can read the backlog before later records evict it. */
export const PENDING_MAX = AUDIT_RECORDS_RETAINED / 2;
/** A request waits this long for the store. A failed append is retried after the same time. */
const WAIT_MS = 1_000;

interface CertificateLogDeps extends RuntimeDeps {
  readonly store: Pick<Store, "appendAudit">;
  readonly files: Pick<StateFiles, "store" | "read">;
}

export class CertificateLog {
  readonly #deps: CertificateLogDeps;
  #pending: AuditDraft[] = [];
  /** Records that did not fit in `#pending`. */
  #lost = 0;
  #isSaved = false;
  #isFailing = false;
  #isClosed = false;
  #last: Promise<void> = Promise.resolve();
  /** The append that has not started yet. Concurrent requests share it. */
  #next: Promise<void> | undefined;
  #retry: Timer | undefined;

  constructor(deps: CertificateLogDeps) {
    this.#deps = deps;
  }

  /** Loads the records that the previous process could not store. Never rejects. */
  async open(): Promise<void> {
    try {
      const text = await this.#deps.files.read(PENDING_FILE, PENDING_BYTES_MAX);
      if (text === undefined) return;
      const { pending, lost } = JSON.parse(text);
      [this.#pending, this.#lost] = [[...pending], Number(lost)];
    } catch {
      this.#pending = [this.#loss(`${PENDING_FILE} is damaged`, undefined)];
    }
    this.#isSaved = true;
  }

  /** `address` is the requester's. Resolves once the records are stored or queued. Never rejects. */
  async record(user: string, issued: readonly Issued[], address?: string): Promise<void> {
    for (const one of issued)
      if (this.#pending.length < PENDING_MAX) this.#pending.push(draftOf(user, one, address));
      else this.#lost++;
    if (!this.#isFailing) {
      const appended = this.#schedule().then(() => true);
      if ((await within(this.#deps.timers, WAIT_MS, appended)) && !this.#isFailing) return;
    }
    await this.#save();
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    this.#retry?.cancel();
    await this.#last;
  }

  #schedule(): Promise<void> {
    this.#next ??= this.#last.then(async () => {
      await setImmediate();
      this.#next = undefined;
      await this.#append();
    });
    this.#last = this.#next;
    return this.#next;
  }

  async #append(): Promise<void> {
    const { store, timers, log } = this.#deps;
    const [count, lost] = [this.#pending.length, this.#lost];
    const loss = lost === 0 ? [] : [this.#loss("the store was unavailable for too long", lost)];
    try {
      await store.appendAudit({ log: "certificates", drafts: [...this.#pending, ...loss] });
    } catch (cause) {
      if (!this.#isFailing)
        log.warn("cannot store the audit records of certificates; retrying", {
          cause: messageOf(cause),
        });
      this.#isFailing = true;
      this.#retry?.cancel();
      if (!this.#isClosed) this.#retry = timers.after(WAIT_MS, () => void this.#schedule());
      return;
    }
    this.#pending.splice(0, count);
    this.#lost -= lost;
    this.#isFailing = false;
    if (this.#isSaved) await this.#save();
    if (this.#isSaved && !this.#isClosed) void this.#schedule();
  }

  async #save(): Promise<void> {
    const [pending, lost] = [this.#pending, this.#lost];
    this.#isSaved = pending.length + lost > 0;
    const text = this.#isSaved ? JSON.stringify({ pending, lost }) : undefined;
    await this.#deps.files.store(PENDING_FILE, text);
  }

  #loss(reason: string, count: number | undefined): AuditDraft {
    const time = new Date(this.#deps.clock.wallMs()).toISOString();
    const action = `records of certificates are lost: ${reason}`;
    return { time, event: "loss", user: "server", action, details: { count } };
  }
}

function draftOf(user: string, issued: Issued, address: string | undefined): AuditDraft {
  const { identity, certificates, issuedAtMs, notAfterMs } = issued;
  const { serialNumber, fingerprint256 } = new X509Certificate(certificates[0] as string);
  return {
    time: new Date(issuedAtMs).toISOString(),
    event: "certificate",
    user,
    action: `issue certificate ${identity}`,
    details: {
      serial: serialNumber.toLowerCase(),
      sha256: fingerprint256.replaceAll(":", "").toLowerCase(),
      notAfter: new Date(notAfterMs).toISOString(),
      address,
    },
  };
}
