// Finds the protections that a change removes from clients' calls: their TLS, and the outbound policy.
// Pure.

import type { LostProtection } from "#agent/api/operator/operator-api.ts";
import { isSameJson } from "#agent/base/same-json.ts";
import { pathNormalizationOf } from "#agent/policy/compile/inputs/mesh-config.ts";
import type { DestinationRule } from "#agent/policy/compile/inputs/sources.ts";
import type { Viewer } from "#agent/policy/compile/services/clients.ts";
import { EgressHosts } from "#agent/policy/compile/services/egress-hosts.ts";
import { coversHost, HostResolver } from "#agent/policy/match/hosts.ts";
import { timeSlices } from "#registry/changes/check-documents.ts";
import type { Comparison } from "./comparison.ts";
import { isTask } from "./entry-points.ts";
import type { MeshCoverage } from "./mesh-coverage.ts";
import {
  type Call,
  clientsOf,
  OTHER,
  portSettingsOf,
  type Route,
  setsTls,
} from "./outbound-calls.ts";
import { MATCH_WORK } from "./request-sets.ts";

/** The protections of a subject in one version. */
type Reader = (mesh: MeshCoverage) => readonly (string | false)[];
type Subject = readonly [subject: string, read: Reader];
/** A workload has a title, by which each version finds its labels. */
type Client = Viewer & { readonly title?: string };

const ENCRYPTION: { readonly [tls: string]: string } = {
  mutual: "mTLS",
  external: "TLS origination",
};

/** Yields to the event loop. Throws WorkExceeded. */
export async function outboundLosses(how: Comparison): Promise<LostProtection[]> {
  const found: LostProtection[] = [];
  const yieldIfDue = timeSlices();
  for (const [subject, read] of subjectsOf(how)) {
    await yieldIfDue();
    const [had, has] = [read(how.before), new Set(read(how.after))];
    for (const protection of had)
      if (protection && !has.has(protection)) found.push({ subject, protection });
  }
  return found;
}

const inVersion = (mesh: MeshCoverage, client: Client): Client =>
  mesh.declarations.get(client.title ?? "") ?? client;

function* subjectsOf(how: Comparison): Iterable<Subject> {
  const { before, after, affected, edited, writableNamespaces } = how;
  const egress = (subject: string, client: Client): Subject => {
    const listeners = (mesh: MeshCoverage) =>
      mesh.sidecarOf(inVersion(mesh, client))?.spec.egress ?? [];
    return [
      subject,
      (mesh) => {
        if (!mesh.isRegistryOnly(inVersion(mesh, client))) return [];
        const isKept =
          mesh === before || !importsWildcard(listeners(before), listeners(after), client, after);
        const isListed = listeners(before).length > 0 && isKept && !writableNamespaces;
        return ["REGISTRY_ONLY", isListed && "a Sidecar's list of hosts"];
      },
    ];
  };
  // A writer may open the egress that only its own Sidecar closes.
  if (writableNamespaces && !before.isRegistryOnly()) return;
  yield egress("the mesh", OTHER);
  for (const { title, namespace, spec } of [...before.sources.Sidecar, ...after.sources.Sidecar])
    if (edited.has(title) && !spec.workloadSelector)
      yield egress(`namespace ${namespace}`, { ...OTHER, namespace });
  for (const workload of before.workloadsNamed(affected).filter((one) => !isTask(one)))
    yield egress(`workload ${workload.namespace}/${workload.name}`, workload);
  // Until now, the processes of a new Workload had the mesh's outbound policy.
  yield* after
    .workloadsNamed(how.delegated ?? [])
    .filter(({ title }) => !before.declarations.has(title))
    .map(({ title, namespace, name }) =>
      egress(`workload ${namespace}/${name}`, { ...OTHER, title }),
    );
  if (writableNamespaces) return;
  yield [
    "the mesh",
    ({ sources }) => [
      pathNormalizationOf(sources.MeshConfig) === "strict" && "STRICT path normalization",
      ...sources.BackendTLSPolicy.flatMap(({ namespace, spec }) =>
        spec.targetRefs.map(
          ({ name, sectionName }) => `gateways' TLS to ${namespace}/${name}:${sectionName ?? "*"}`,
        ),
      ),
    ],
  ];
  if (before.hasSameCalls(after)) return;
  const hasTlsRule = [before, after].some(({ tlsRules }) => tlsRules.length > 0);
  if (hasTlsRule) yield* changedCalls(how);
  const hasEditedRoute = edited.values().some((title) => /^(VirtualService|\w+Route) /.test(title));
  if (hasEditedRoute && (hasTlsRule || after.sources.ServiceEntry.length > 0))
    yield* movedCalls(how);
}

type Egress = readonly EgressHosts["listener"][];

/** True if the client now imports all hosts of a wildcard, and did not before. A named host is no loss. */
function importsWildcard(
  old: Egress,
  now: Egress,
  client: Client,
  { work }: MeshCoverage,
): boolean {
  const hosts = new HostResolver([]);
  const [had = [], has = []] = [old, now].map((all) =>
    all.map((listener) => new EgressHosts(listener, client.namespace, hosts, work)),
  );
  const written = [...old, ...now].flatMap((listener) => listener.hosts);
  return ["*/*", ...written].some((text) => {
    const [prefix = "", pattern = ""] = text.replace(/^~/, "").split("/");
    const namespace = prefix === "." ? client.namespace : prefix;
    const wildcard = { namespace, host: hosts.resolve(pattern, namespace) };
    const imports = (all: readonly EgressHosts[]) =>
      all.length === 0 || all.some((one) => one.importsService(wildcard));
    return pattern.startsWith("*") && imports(has) && !imports(had);
  });
}

/** Yields one call for each kind of client, service, port and subset that the rules distinguish. */
function* changedCalls({ before, after, edited, affected }: Comparison): Iterable<Subject> {
  const { hosts, services } = before.calls;
  const byHost = Map.groupBy(
    [...before.routing.DestinationRule, ...after.routing.DestinationRule],
    ({ spec, namespace }: DestinationRule) => hosts.resolve(spec.host, namespace),
  );
  const wildcards = [...byHost.keys()].filter((host) => host.startsWith("*"));
  const moved = before.workloadsNamed(affected).filter(({ title }) => edited.has(title));
  for (const host of new Set([...services.keys(), ...byHost.keys()])) {
    after.work.spend(wildcards.length * MATCH_WORK);
    const covering = [host, ...wildcards.filter((pattern) => coversHost(pattern, host))];
    const rules = covering.flatMap((pattern) => byHost.get(pattern) ?? []);
    if (!rules.some(setsTls)) continue;
    const declared = host.startsWith("*") ? (services.get(host) ?? []) : before.calls.portsAt(host);
    const selected = rules.some(({ spec }) => spec.workloadSelector) ? moved : [];
    if (selected.length === 0 && ![...rules, ...declared].some(({ title }) => edited.has(title)))
      continue;
    const named = [0, ...rules.flatMap(portSettingsOf).map(({ port }) => port.number)];
    const ports = new Set(declared.length > 0 ? declared.map(({ port }) => port) : named);
    const subsets = rules.flatMap(({ spec }) => spec.subsets ?? []).map(({ name }) => name);
    const calls = [...ports].flatMap((port) =>
      [undefined, ...subsets].map((subset) => ({ host, port, subset })),
    );
    for (const client of [...rules.flatMap(clientsOf), ...selected]) {
      after.work.spend(calls.length);
      yield* calls.map(
        (call): Subject => [`calls to ${host}`, (mesh) => tlsOf(mesh, client, call)],
      );
    }
  }
}

function tlsOf(mesh: MeshCoverage, client: Client, call: Call): ReturnType<Reader> {
  const { tls, clientTls } = mesh.calls.tlsOf(inVersion(mesh, client), call);
  return [
    ENCRYPTION[tls] ?? false,
    !clientTls?.skipsVerification && "the verification of the server's certificate",
  ];
}

/** Yields the calls that were encrypted, and that changed routes send elsewhere in plaintext. */
function* movedCalls({ before, after }: Comparison): Iterable<Subject> {
  const [old, now] = [before.calls, after.calls];
  const lostBy = (client: Client, route: Route, call: Call) => {
    const had = old.destinationsOf(client, route, call);
    const isPlaintext = (to: Call) =>
      now.tlsOf(client, to).tls === "disable" && !had.some((one) => isSameJson(one, to));
    return now.destinationsOf(client, route, call).some(isPlaintext)
      ? had.map((to) => ENCRYPTION[old.tlsOf(client, to).tls] ?? false)
      : [];
  };
  for (const [key, [route]] of new Map([...old.routes, ...now.routes])) {
    if (route === undefined || isSameJson(old.routes.get(key), now.routes.get(key))) continue;
    const { via, host, namespace } = route;
    const clients = [OTHER, { ...OTHER, namespace }];
    for (const call of via === "mesh" ? old.portsAt(host) : [{ host, port: 0 }]) {
      const lost = clients.flatMap((client) => lostBy(client, route, call));
      yield [`calls to ${call.host}`, (mesh) => (mesh === before ? lost : [])];
    }
  }
}
