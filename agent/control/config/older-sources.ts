// Keeps the stored sources usable after a rollback. An agent that predates Telemetry treats unknown
// MeshConfig fields as security settings, and denies all calls. The file therefore holds a
// MeshConfig without the telemetry fields. The original is stored under a key that the older agent
// ignores.
import type { ConfigUnit, SignedManifest } from "../../api/session/session.ts";
import { sha256Hex } from "../../pki/sha256.ts";
import { REPORTING_FIELDS } from "../../policy/fail-closed/enforced-fields.ts";

interface Sources {
  readonly manifest: SignedManifest;
  readonly units: readonly ConfigUnit[];
}

export interface StoredSources extends Sources {
  /**
   * The original unit for each substitute's hash. A substitute has its own hash, so the server
   * replaces it if an older agent has stored it again.
   */
  readonly substituted?: readonly (readonly [hash: string, unit: ConfigUnit])[];
}

/** Bodies are canonical JSON. */
export const isMeshConfig = ({ body }: ConfigUnit): boolean => body.includes('"kind":"MeshConfig"');

export function forOlderAgents(sources: Sources): StoredSources {
  const pairs = sources.units.filter(isMeshConfig).flatMap((unit) => {
    const parsed = JSON.parse(unit.body) as {
      resource?: { kind: string; spec?: Record<string, unknown> };
    };
    if (parsed.resource?.kind !== "MeshConfig") return [];
    const { spec = {} } = parsed.resource;
    if (!REPORTING_FIELDS.some((name) => name in spec)) return [];
    for (const name of REPORTING_FIELDS) delete spec[name];
    const body = JSON.stringify(parsed);
    return [{ unit, substitute: { hash: sha256Hex(body), body } }];
  });
  if (pairs.length === 0) return sources;
  return {
    ...pairs.reduce((all, { unit, substitute }) => replaced(all, unit.hash, substitute), sources),
    substituted: pairs.map(({ unit, substitute }) => [substitute.hash, unit]),
  };
}

/** The inverse of forOlderAgents(). */
export const originalSources = ({ substituted = [], ...sources }: StoredSources): Sources =>
  substituted.reduce((all, [hash, unit]) => replaced(all, hash, unit), sources);

const replaced = ({ manifest, units }: Sources, hash: string, by: ConfigUnit): Sources => ({
  manifest: { ...manifest, payload: manifest.payload.replace(hash, by.hash) },
  units: units.map((unit) => (unit.hash === hash ? by : unit)),
});
