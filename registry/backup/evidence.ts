// Collects the configurations that hosts run, after a restore. A receipt authenticates a list of
// hashes, and these authenticate the units. So a host can withhold evidence, but cannot invent any.
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { EvidenceRequest, EvidenceResponse } from "#agent/api/session/restore.ts";
import type { UnitBody } from "#agent/api/session/session.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import { digestOf } from "#agent/pki/version-digest.ts";
import { isBefore, type Receipt } from "#registry/store/rollback.ts";
import type { Position } from "#registry/store/store.ts";

export interface HostEvidence {
  readonly receipt: Receipt;
  /** Undefined: the host has not sent all of them. Empty for a version that the backup covers. */
  resources: readonly ResourceDocument[] | undefined;
  /** The verified hashes, until all bodies have arrived. */
  units?: readonly string[] | undefined;
}

/** Its size is bounded by the versions that the mesh's servers have issued. */
export class Evidence {
  readonly restored: Position;
  readonly hosts = new Map<string, HostEvidence>();
  /** Hosts with a valid certificate and no valid receipt. */
  readonly unproven = new Map<string, "no_receipt" | "invalid_receipt">();
  /** Hosts with a valid receipt, and a certificate under a root that the backup lacks. */
  readonly underUnknownRoot = new Set<string>();
  /** By hash. Undefined for a unit that is no resource. */
  readonly #units = new Map<string, ResourceDocument | undefined>();

  constructor(restored: Position) {
    this.restored = restored;
  }

  /** `receipt` is the verified content of the request's receipt. */
  add(receipt: Receipt, { units, bodies = [] }: EvidenceRequest): EvidenceResponse {
    let host = this.hosts.get(receipt.host.name);
    if (host === undefined || isBefore(host.receipt, receipt)) {
      host = { receipt, resources: isBefore(this.restored, receipt) ? undefined : [] };
      this.hosts.set(receipt.host.name, host);
    }
    if (host.resources !== undefined || isBefore(receipt, host.receipt)) return { wanted: [] };
    if (units !== undefined && digestOf(units) !== host.receipt.digest) return { wanted: [] };
    host.units ??= units;
    if (host.units === undefined) return { wanted: "units" };
    const wanted = new Set(host.units.filter((hash) => !this.#units.has(hash)));
    for (const body of bodies) {
      const hash = sha256Hex(body);
      if (wanted.delete(hash)) this.#units.set(hash, resourceIn(body));
    }
    if (wanted.size > 0) return { wanted: [...wanted] };
    host.resources = host.units.flatMap((hash) => this.#units.get(hash) ?? []);
    host.units = undefined;
    return { wanted: [] };
  }

  /** The hosts whose version is newer than the backup, the newest first. */
  get newer(): HostEvidence[] {
    return [...this.hosts.values()]
      .filter(({ receipt }) => isBefore(this.restored, receipt))
      .sort((a, b) => (isBefore(a.receipt, b.receipt) ? 1 : -1));
  }
}

export function resourceIn(body: string): ResourceDocument | undefined {
  const unit: UnitBody = JSON.parse(body);
  return unit.is === "resource" ? unit.resource : undefined;
}
