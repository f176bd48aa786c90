// Follows one partner: fetches its bundle and exports, and stores their changes in the status of its
// TrustDomain. Every server runs one for each partner. A failure changes nothing, so traffic
// continues with the last good data.

import { titleOf } from "#agent/api/resource.ts";
import type { PartnerExports, TrustDomainStatus } from "#agent/api/security/federation.ts";
import { REFRESH_SECONDS } from "#agent/api/security/svid.ts";
import { messageOf } from "#agent/base/errors.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import type { RuntimeDeps } from "#agent/base/runtime-deps.ts";
import { isSameJson } from "#agent/base/same-json.ts";
import { sha256OfCertificate } from "#agent/pki/pem.ts";
import type { Mesh } from "#registry/changes/mesh.ts";
import { documentsOf } from "#registry/model/document-index.ts";
import { partnersIn, type StoredPartner } from "#registry/model/partners.ts";
import type { MeshState } from "#registry/store/store.ts";
import { boundedImports } from "./imports.ts";
import type { Fetched, FetchRequest } from "./partner-client.ts";

/** For a mesh, whose endpoints change, and after a failure. */
export const POLL_MS = 5_000;

export interface PollerDeps extends RuntimeDeps {
  readonly mesh: Pick<Mesh, "change">;
  state(): Promise<MeshState>;
  fetch(request: Omit<FetchRequest, "own">): Promise<Fetched>;
}

export interface PartnerFailure {
  /** `bundle`: the mesh would miss a rotation. `exports`: only the services are stale. */
  readonly of: "bundle" | "exports";
  readonly message: string;
  /** Wall time. */
  readonly sinceMs: number;
}

export class PartnerPoller {
  failure: PartnerFailure | undefined;
  /** The wall time of the last bundle that this server fetched. */
  fetchedMs: number | undefined;
  /** The limits that applied to the last import. */
  notes: readonly string[] = [];
  readonly #name: string;
  readonly #deps: PollerDeps;
  readonly #task: PeriodicTask;
  readonly #stop = new AbortController();
  #everyMs = POLL_MS;
  /** The server that responded last, which is asked first. */
  #lastUrl: string | undefined;

  constructor(name: string, deps: PollerDeps) {
    this.#name = name;
    this.#deps = deps;
    this.#task = new PeriodicTask({ everyMs: () => this.#everyMs }, deps, () => this.#poll());
  }

  /** Resolves after the next attempt, and starts the periodic ones. Never rejects. */
  refresh(): Promise<void> {
    return this.#task.request();
  }

  stop(): Promise<void> {
    this.#stop.abort();
    return this.#task.close();
  }

  async #poll(): Promise<void> {
    this.#everyMs = POLL_MS;
    let of: PartnerFailure["of"] = "bundle";
    try {
      const partner = this.#partnerIn(await this.#deps.state());
      if (partner === undefined) return;
      const { bundle, exports } = await this.#fetch(partner);
      if (typeof exports === "object" && isOlder(exports, partner.status)) return;
      await this.#storeRoots(partner, bundle.roots);
      this.fetchedMs = this.#deps.clock.wallMs();
      of = "exports";
      if (typeof exports === "string") throw new Error(exports);
      if (exports !== undefined) await this.#storeImports(partner, exports);
      else this.#everyMs = refreshMsOf(bundle.refreshSeconds);
      this.failure = undefined;
    } catch (cause) {
      if (!this.#stop.signal.aborted) this.#fail(of, messageOf(cause).slice(0, 400));
    }
  }

  async #fetch(partner: StoredPartner): Promise<Fetched> {
    const { servers, bundleEndpoint } = partner.spec;
    const urls = servers ?? [bundleEndpoint?.url ?? ""];
    const isLast = (url: string): number => Number(url === this.#lastUrl);
    const failures: string[] = [];
    for (const url of urls.toSorted((a, b) => isLast(b) - isLast(a)))
      try {
        const fetched = await this.#deps.fetch({ partner, url, signal: this.#stop.signal });
        const isUsable =
          typeof fetched.exports === "object" && !isOlder(fetched.exports, partner.status);
        // A server that lags, or lists nothing, gives the next one a turn.
        this.#lastUrl = isUsable ? url : urls[(urls.indexOf(url) + 1) % urls.length];
        return fetched;
      } catch (cause) {
        failures.push(`${url}: ${messageOf(cause)}`);
      }
    throw new Error(failures.join("; "));
  }

  #storeRoots(partner: StoredPartner, roots: readonly string[]): Promise<void> {
    if (isSameJson(partner.status.roots.toSorted(), roots)) return Promise.resolve();
    const hashes = roots.map(sha256OfCertificate).join(", ") || "none";
    return this.#store(partner, `its roots are now ${hashes}`, (status) =>
      // Another server may have stored a newer bundle during this fetch.
      isSameJson(status.roots, partner.status.roots)
        ? { ...status, roots, rootsSinceMs: this.#deps.clock.wallMs() }
        : status,
    );
  }

  /** Apart from the roots, so that a list which the mesh rejects cannot make it miss a rotation. */
  async #storeImports(partner: StoredPartner, exports: PartnerExports): Promise<void> {
    const withImports = (status: TrustDomainStatus, state: MeshState): TrustDomainStatus => {
      const nowMs = this.#deps.clock.wallMs();
      const { services, notes } = boundedImports(this.#name, exports.services, state, nowMs);
      this.notes = notes;
      const imported = { ...exports, services };
      const isSame = isSameJson(status.imported, {
        ...imported,
        position: status.imported?.position,
      });
      return isSame || isOlder(exports, status) ? status : { ...status, imported };
    };
    if (withImports(partner.status, await this.#deps.state()) !== partner.status)
      await this.#store(partner, undefined, withImports);
  }

  /** Without an `action`, the audit log gets no record, because endpoints change constantly. */
  async #store(
    fetchedFor: StoredPartner,
    action: string | undefined,
    compute: (status: TrustDomainStatus, state: MeshState) => TrustDomainStatus,
  ): Promise<void> {
    const by = { user: `partner/${this.#name}`, isDryRun: false, waitsForPending: true };
    const stored = await this.#deps.mesh.change(by, (state) => {
      const now = this.#partnerIn(state);
      const isCurrent = now !== undefined && isSameJson(now.spec, fetchedFor.spec);
      const status = isCurrent ? compute(now.status, state) : undefined;
      const put = now && status && status !== now.status ? [{ ...now.document, status }] : [];
      const actions = put.map((one) => `${titleOf(one)}: ${action ?? "its exports changed"}`);
      return { put, remove: [], putHosts: [], actions, isUnaudited: action === undefined };
    });
    if (stored.ok) return;
    const reason = stored.error.problems.find(({ severity }) => severity === "error")?.reason;
    throw new Error(`the mesh rejects the change: ${reason ?? stored.error.code}`);
  }

  #partnerIn({ resources }: MeshState): StoredPartner | undefined {
    return partnersIn(documentsOf(resources)).find(({ name }) => name === this.#name);
  }

  #fail(of: PartnerFailure["of"], message: string): void {
    const { clock, log } = this.#deps;
    if (message !== this.failure?.message)
      log.warn(`cannot fetch the ${of} of a partner; retrying`, {
        partner: this.#name,
        cause: message,
      });
    const sinceMs = this.failure?.of === of ? this.failure.sinceMs : clock.wallMs();
    this.failure = { of, message, sinceMs };
  }
}

/** True if one of the partner's servers lags behind another. */
function isOlder({ position: [epoch, version] }: PartnerExports, { imported }: TrustDomainStatus) {
  const [storedEpoch, storedVersion] = imported?.position ?? [0, 0];
  return epoch < storedEpoch || (epoch === storedEpoch && version < storedVersion);
}

/** A longer hint saves little, and risks a missed rotation. */
const refreshMsOf = (hintSeconds = REFRESH_SECONDS): number =>
  Math.max(POLL_MS, 1_000 * Math.min(hintSeconds, REFRESH_SECONDS));
