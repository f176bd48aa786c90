// Runs a poller for each stored TrustDomain, lists the exports to each, and reports their state.

import { X509Certificate } from "node:crypto";
import type { PartnerView } from "#agent/api/operator/federation.ts";
import type { MeshProblem } from "#agent/api/operator/mesh-problem.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { importedHost, type PartnerExports } from "#agent/api/security/federation.ts";
import { isSameJson } from "#agent/base/same-json.ts";
import { sha256OfCertificate } from "#agent/pki/pem.ts";
import { baseOf } from "#registry/model/document-index.ts";
import { memo } from "#registry/model/incremental.ts";
import { partnerGateways } from "#registry/model/network-gateways.ts";
import { partnersIn, type StoredPartner } from "#registry/model/partners.ts";
import type { Publication } from "#registry/model/units.ts";
import type { Hub } from "#registry/push/hub.ts";
import { type Exports, exportsTo } from "./exports.ts";
import { PartnerPoller, type PollerDeps } from "./partner-poller.ts";

/**
 * A partner's new root is confirmed this long after it was stored, and after this server's start.
 * By then every running host has reconnected and received it.
 */
export const CONFIRM_AFTER_MS = 60_000;
/** A shorter failure is a restart of the partner's server. */
const REPORT_AFTER_MS = 30_000;

export interface FederationDeps extends PollerDeps {
  readonly hub: Pick<Hub, "latest">;
  /** Monotonic. */
  readonly startedMs: number;
}

export class Federation {
  readonly #deps: FederationDeps;
  readonly #pollers = new Map<string, { poller: PartnerPoller; spec: unknown }>();
  readonly #exports = new WeakMap<Publication, Map<string, Exports>>();
  #stopping: Promise<unknown> = Promise.resolve();

  constructor(deps: FederationDeps) {
    this.#deps = deps;
  }

  /** A staged change connects and exports nothing before its end. */
  get #stored(): Publication | undefined {
    const { latest } = this.#deps.hub;
    return latest?.overlay?.stored ?? latest;
  }

  get partners(): readonly StoredPartner[] {
    return partnersIn(this.#stored?.resources ?? []);
  }

  /** Call it after each publication. A new or changed partner is polled at once. */
  reconcile(wanted = this.partners): void {
    for (const [name, { poller }] of this.#pollers) {
      if (wanted.some((one) => one.name === name)) continue;
      this.#pollers.delete(name);
      this.#stopping = Promise.all([this.#stopping, poller.stop()]);
    }
    for (const { name, spec } of wanted) {
      const known = this.#pollers.get(name);
      if (isSameJson(known?.spec, spec)) continue;
      const poller = known?.poller ?? new PartnerPoller(name, this.#deps);
      this.#pollers.set(name, { poller, spec });
      void poller.refresh();
    }
  }

  async refresh(): Promise<void> {
    await Promise.all(this.#pollers.values().map(({ poller }) => poller.refresh()));
  }

  async stop(): Promise<void> {
    this.reconcile([]);
    await this.#stopping;
  }

  /** The response to the partner's server. */
  exportsFor(partner: StoredPartner): PartnerExports {
    const { clock, startedMs } = this.#deps;
    const { roots, rootsSinceMs } = partner.status;
    const { epoch = 0, version = 0 } = this.#stored?.position ?? {};
    // The magnitude lets a corrected clock heal.
    const ageMs = Math.min(Math.abs(clock.wallMs() - rootsSinceMs), clock.nowMs() - startedMs);
    const confirmed = ageMs < CONFIRM_AFTER_MS ? [] : roots;
    return {
      position: [epoch, version],
      trustedRoots: confirmed.flatMap((root) => sha256OfCertificate(root) ?? []),
      services: this.#exportsTo(partner).services,
    };
  }

  #exportsTo(partner: StoredPartner): Exports {
    const stored = this.#stored;
    if (stored === undefined) return { services: [], notes: [] };
    return this.#exports
      .getOrInsertComputed(stored, () => new Map())
      .getOrInsertComputed(partner.name, () =>
        exportsTo(partner, stored.facts, publicGateways(baseOf(stored.resources), stored.hosts)),
      );
  }

  get views(): PartnerView[] {
    return this.partners.map((partner) => {
      const { name, trustDomain, spec, status } = partner;
      const { failure, fetchedMs, notes = [] } = this.#pollers.get(name)?.poller ?? {};
      const healthy = fetchedMs === undefined ? "connecting" : "connected";
      return {
        name,
        trustDomain,
        state: failure ? (failure.of === "bundle" ? "unreachable" : "waiting") : healthy,
        problem: failure?.message,
        fetchedMs,
        roots: status.roots.map((root) => ({
          sha256: sha256OfCertificate(root) ?? "",
          notAfterMs: Date.parse(new X509Certificate(root).validTo),
        })),
        exports: spec.exports ?? [],
        imports: (status.imported?.services ?? []).map((service) => ({
          host: importedHost(service, name),
          ports: service.ports.map(({ port }) => port),
          endpoints: service.endpoints.length,
        })),
        notes: [...this.#exportsTo(partner).notes, ...notes],
      };
    });
  }

  get problems(): MeshProblem[] {
    const nowMs = this.#deps.clock.wallMs();
    return this.views.flatMap(({ name, roots, notes }) => {
      const { failure } = this.#pollers.get(name)?.poller ?? {};
      const about = { severity: "warning", place: `partner ${name}` } as const;
      const hint = "see `meshctl cluster partner list`";
      const problems: MeshProblem[] = notes
        .slice(0, 1)
        .map((message) => ({ ...about, code: "partner_incomplete", message, hint }));
      if (failure === undefined || nowMs - failure.sinceMs < REPORT_AFTER_MS) return problems;
      const isCutOff = roots.every(({ notAfterMs }) => notAfterMs <= nowMs);
      const lost: MeshProblem = {
        ...about,
        ...(isCutOff && { severity: "error" }),
        code: "partner_unreachable",
        message: `cannot fetch its ${failure.of}: ${failure.message}`,
        hint:
          failure.of === "exports"
            ? "if it has disconnected this mesh, all calls fail: let it connect again, or run `meshctl cluster partner disconnect`"
            : `${isCutOff ? "its calls fail" : "calls continue with its last known roots and endpoints"}; check its servers and the network to them`,
        sinceMs: failure.sinceMs,
      };
      return [lost, ...problems];
    });
  }
}

const publicGateways = memo((base: readonly ResourceDocument[], hosts: Publication["hosts"]) =>
  partnerGateways(
    { resources: base.map((document) => ({ document, revision: 0 })), hosts },
    "public",
  ),
);
