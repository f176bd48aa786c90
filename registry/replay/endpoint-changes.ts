// Describes how a change alters the endpoints that serve a call. Where a probe selects a role, such
// as a database's primary, a wrong endpoint accepts connections like the right one, and pools may
// reach it long after the stages. Only an operator can accept that.

import type * as z from "zod";
import type { healthCheckSpec } from "#agent/api/ironmesh/health-check.ts";
import { readServiceEntry, readWorkload } from "#agent/api/resource.ts";
import type { ReadinessProbe } from "#agent/api/schema/probe.ts";
import type { CatalogEndpoint } from "#agent/api/session/session.ts";
import { formatList } from "#agent/base/format/list-format.ts";
import { canonicalHost } from "#registry/catalog/draft.ts";
import { ofKind, withNames } from "#registry/model/document-index.ts";
import type { MeshIndex } from "#registry/model/mesh-index.ts";
import type { NewSetting } from "./changed-settings.ts";

const NAMES_MAX = 3;
const REASON =
  "a probe selects its endpoints, and the mesh cannot check that they have the right role";

interface Selection {
  /** The endpoints' names. */
  readonly members: ReadonlySet<string>;
  /** What their probes ask, without the timing. */
  readonly probes: ReadonlySet<string>;
  /** A service's own probe, or a HealthCheck with `failTrafficOnPanic`. */
  readonly hasRole: boolean;
  /** Another probe excludes some of the endpoints, or may do so. */
  readonly mayHaveRole: boolean;
}

/** Returns a function of the canonical hosts that a call reaches before and after the change. */
export function endpointChanges(before: MeshIndex, after: MeshIndex) {
  const [selectBefore, selectAfter] = [selector(before), selector(after)];
  const known = new Map<string, NewSetting[]>();
  return (old: readonly string[], now: readonly string[]): NewSetting[] =>
    known.getOrInsertComputed(`${old} ${now}`, () =>
      compare(selectBefore(old), selectAfter(now), `calls to ${old.join(", ")}`),
    );
}

function compare(old: Selection, now: Selection, owner: string): NewSetting[] {
  if (old.members.size === 0 || now.members.size === 0) return [];
  const listed = (verb: string, names: ReadonlySet<string>) =>
    names.size === 0 ? [] : `${verb} ${formatList([...names], NAMES_MAX)}`;
  const hasRole = old.hasRole || now.hasRole;
  const hasSameMembers = old.members.symmetricDifference(now.members).size === 0;
  const hasNewProbe = hasSameMembers && old.probes.symmetricDifference(now.probes).size > 0;
  const details = [
    listed("adds", now.members.difference(old.members)),
    listed("removes", old.members.difference(now.members)),
    hasNewProbe ? "selects them by another probe" : [],
  ].flat();
  if (details.length === 0) return [];
  const setting = { kind: "endpoints", names: ["endpoints"], fields: {} };
  const asks = hasRole || (hasNewProbe && old.mayHaveRole);
  return [
    {
      ...setting,
      owner: `${owner} (${details.join("; ")})`,
      ...(asks ? { evidence: "confirmation", reason: REASON } : { evidence: "none" }),
    },
  ];
}

function selector(facts: MeshIndex): (services: readonly string[]) => Selection {
  const named = (kind: "Workload" | "ServiceEntry", namespace: string, name: string) =>
    withNames(facts.resources, new Set([name])).filter(
      (document) => document.kind === kind && document.metadata.namespace === namespace,
    );
  const checks = ofKind(facts.resources, "HealthCheck").map(({ metadata, spec }) => {
    const check = spec as z.infer<typeof healthCheckSpec>;
    const entries = named("ServiceEntry", metadata.namespace, check.serviceEntry);
    return {
      ...check,
      services: entries.flatMap((e) => readServiceEntry(e).hosts.map(canonicalHost)),
    };
  });
  const listedIn = Map.groupBy(
    ofKind(facts.resources, "ServiceEntry")
      .map(readServiceEntry)
      .flatMap(({ hosts, endpoints = [] }) =>
        hosts.flatMap((host) => endpoints.map(({ address = "" }) => ({ host, address }))),
      ),
    ({ host }) => canonicalHost(host),
  );
  const probesOf = ({ namespace, workload, probedService }: CatalogEndpoint) =>
    named("Workload", namespace, workload)
      .map(readWorkload)
      .flatMap((spec) => {
        const own = spec.services?.find(({ name }) => name === probedService)?.probe;
        return own ?? spec.probe ?? [];
      });
  return (services) => {
    const endpoints = services.flatMap((service) => facts.endpoints.get(service) ?? []);
    const checked = checks.filter((check) =>
      check.services.some((host) => services.includes(host)),
    );
    const addresses = services.flatMap((service) => listedIn.get(service) ?? []);
    const members = new Set([
      ...endpoints.map(endpointName),
      ...addresses.map(({ address }) => address),
    ]);
    const results = new Set(
      endpoints.flatMap(({ isProbed, isUnready }) => (isProbed ? !isUnready : [])),
    );
    const isStrict = checked.some(({ failTrafficOnPanic }) => failTrafficOnPanic);
    const probes = [...endpoints.flatMap(probesOf), ...checked.map(({ probe }) => probe)];
    return {
      members,
      probes: new Set([...probes.map(questionOf), ...(isStrict ? ["failTrafficOnPanic"] : [])]),
      hasRole: isStrict || endpoints.some(({ probedService }) => probedService !== undefined),
      // Only agents know the results of a HealthCheck.
      mayHaveRole: results.size > 1 || (checked.length > 0 && members.size > 1),
    };
  };
}

const endpointName = ({ hasAgent, namespace, workload, host, address }: CatalogEndpoint): string =>
  hasAgent ? `${namespace}/${workload} on ${host}` : address;

function questionOf(probe: ReadinessProbe): string {
  const asked = Object.entries(probe).filter(([name]) => !/(?:Seconds|Threshold)$/.test(name));
  return JSON.stringify(asked.sort(([a], [b]) => a.localeCompare(b)));
}
