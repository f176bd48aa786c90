// Finds the protections that have no effect, or less than they state. Pure. The review asks before
// a change adds such a gap, and `meshctl status` lists them all.

import { SYSTEM_NAMESPACE } from "#agent/api/schema/spiffe.ts";
import { suggest } from "#agent/api/schema/suggest.ts";
import { isMeshOrImported } from "#agent/api/security/federation.ts";
import { trustedNamespacesIn } from "#agent/api/security/trusted-namespaces.ts";
import { formatList } from "#agent/base/format/list-format.ts";
import { isSameJson } from "#agent/base/same-json.ts";
import { mapInSlices } from "#agent/io/slices.ts";
import type { DestinationRule } from "#agent/policy/compile/inputs/sources.ts";
import { policyOf } from "#agent/policy/compile/services/traffic-policy.ts";
import { coversHost, meshHost } from "#agent/policy/match/hosts.ts";
import { PROXY_HEADERS } from "#agent/policy/proxy-headers.ts";
import { timeSlices } from "#registry/changes/check-documents.ts";
import { type DeclaredWorkload, readPrincipal } from "#registry/changes/review/declared-mesh.ts";
import { hostListText } from "#registry/push/mesh-sessions.ts";
import type { Comparison } from "./comparison.ts";
import { DYNAMIC, type EntryPoint, isTask } from "./entry-points.ts";
import type { MeshCoverage, Protection } from "./mesh-coverage.ts";
import { type Call, clientsOf, portSettingsOf } from "./outbound-calls.ts";
import { type Clause, MATCH_WORK, needsUser, overlaps } from "./request-sets.ts";

export interface Gap {
  /** The title of the resource. */
  readonly place: string;
  /** It identifies the gap within the resource, so it names no host. */
  readonly message: string;
  readonly hint: string;
  /** Present: the gap exists only at those of these hosts that do not redirect all outbound TCP. */
  readonly egressHosts?: ReadonlySet<string> | "all";
}
type Finding = Omit<Gap, "place">;

const LISTED_MAX = 5;

export const keyOfGap = ({ place, message }: Pick<Gap, "place" | "message">): string =>
  `${place} ${message}`;

/** The gaps that a change adds. See findGaps(). */
export async function newGaps(
  how: Comparison,
  openEgressHosts: readonly string[],
  discovered: ReadonlySet<string>,
): Promise<Gap[]> {
  const { before, after, edited, affected } = how;
  const titles = new Set(edited);
  for (const mesh of [before, after])
    await mapInSlices(mesh.workloadsNamed(affected), (workload) => {
      for (const { title } of mesh.protectionsOf(workload)) titles.add(title);
    });
  const losesClients =
    (before.clients !== after.clients && !before.clients.isSubsetOf(after.clients)) ||
    !isSameJson(before.sources.KubernetesCluster, after.sources.KubernetesCluster);
  await mapInSlices(losesClients ? after.protections : [], (one) => {
    if (unknownClients(after, one).length > 0) titles.add(one.title);
  });
  const hasSameCalls = before.hasSameCalls(after);
  const gapsIn = async (mesh: MeshCoverage) => {
    const protections = await mesh.protectionsTitled(titles);
    const rules = hasSameCalls ? [] : mesh.tlsRules;
    const gaps = await findGaps(
      mesh,
      protections,
      mesh.workloadsNamed(affected),
      discovered,
      rules,
    );
    return atHosts(gaps, openEgressHosts);
  };
  const found = await gapsIn(after);
  const known = new Set(found.length === 0 ? [] : (await gapsIn(before)).map(keyOfGap));
  return found.filter((gap) => !known.has(keyOfGap(gap)));
}

/** Drops the gaps that none of these hosts has, and names the hosts in the others. */
export const atHosts = (gaps: readonly Gap[], openEgressHosts: readonly string[]): Gap[] =>
  gaps.flatMap(({ egressHosts, ...gap }) => {
    if (egressHosts === undefined) return gap;
    const open = new Set(
      openEgressHosts.filter((host) => egressHosts === "all" || egressHosts.has(host)),
    );
    const hint = `run the agents of ${hostListText([...open].sort())} with \`--mode all\`${gap.hint}`;
    return open.size === 0 ? [] : { ...gap, hint };
  });

const OPEN_EGRESS = {
  message: "is REGISTRY_ONLY, but undeclared destinations stay reachable",
  hint: "",
};

/**
 * Yields to the event loop. Throws WorkExceeded. `discovered` has the hosts of the sources' services.
 * Without it, any name in the mesh may be one.
 */
export async function findGaps(
  mesh: MeshCoverage,
  protections: readonly Protection[],
  workloads: readonly DeclaredWorkload[],
  discovered?: ReadonlySet<string>,
  tlsRules = mesh.tlsRules,
): Promise<Gap[]> {
  const gaps: Gap[] = [];
  const add = ({ title: place }: { title: string }, findings: readonly Finding[]) =>
    gaps.push(...findings.map((finding) => ({ ...finding, place })));
  if (mesh.isRegistryOnly()) {
    const config = mesh.sources.MeshConfig.find(({ spec }) => spec.outboundTrafficPolicy?.mode);
    const hint = config ? "" : ", or replace that option by a MeshConfig";
    add(config ?? { title: "--outbound-policy" }, [{ ...OPEN_EGRESS, hint, egressHosts: "all" }]);
  }
  const yieldIfDue = timeSlices();
  for (const rule of tlsRules) {
    await yieldIfDue();
    add(rule, unusedTls(mesh, rule, discovered));
  }
  for (const protection of protections) {
    await yieldIfDue();
    add(protection, gapsOf(mesh, protection));
  }
  // A task has the ports and policies of its TaskWorkload.
  for (const workload of workloads.filter((one) => !isTask(one))) {
    await yieldIfDue();
    for (const protection of mesh.protectionsOf(workload))
      add(protection, gapsAt(mesh, protection, workload));
  }
  return [...new Map(gaps.map((gap) => [keyOfGap(gap), gap])).values()];
}

const labelsOf = ({ spec }: Protection) => spec.selector?.matchLabels ?? {};
const hasSelector = (protection: Protection) => Object.keys(labelsOf(protection)).length > 0;

function gapsOf(mesh: MeshCoverage, protection: Protection): Finding[] {
  const { is, namespace, spec, sidecar } = protection;
  const policy = sidecar?.spec.outboundTrafficPolicy;
  if (is === "ports" && (policy === undefined || policy.mode === "ALLOW_ANY"))
    return sidecar && !hasSelector(protection) ? outranked(mesh, protection) : [];
  const isMeshWide =
    namespace === mesh.settings.rootNamespace &&
    !spec.targetRefs &&
    !hasSelector(protection) &&
    is !== "login";
  const unmatched = isMeshWide ? [] : unmatchedTargets(mesh, protection);
  if (unmatched.length > 0) {
    const message = `selects no workload (${unmatched.join(", ")}), so it protects nothing there`;
    return [{ message, hint: "correct its namespace, `selector` or `targetRefs`, or delete it" }];
  }
  if (is === "mTLS") return outranked(mesh, protection);
  if (is !== "ports")
    return [
      ...regexPaths(protection),
      ...unknownClients(mesh, protection),
      ...unusedValues(mesh, protection),
    ];
  const hosts = mesh.selectedBy(protection).flatMap((workload) => workload.spec.hosts);
  const egressHosts = isMeshWide ? "all" : new Set(hosts);
  return [...outranked(mesh, protection), { ...OPEN_EGRESS, egressHosts }];
}

/** A policy that only judges inbound calls needs a workload with a port. */
function unmatchedTargets(mesh: MeshCoverage, protection: Protection): string[] {
  const { is, namespace, spec } = protection;
  const needsPort = hasSelector(protection) && !["mTLS", "filter", "ports"].includes(is);
  const selects = (part: Protection["spec"]) =>
    mesh
      .selectedBy({ ...protection, spec: part })
      .some((one) => !needsPort || mesh.entryPointsOf(one).length > 0);
  if (spec.targetRefs)
    return spec.targetRefs.flatMap((ref) => (selects({ targetRefs: [ref] }) ? [] : `${ref.name}`));
  const labels = Object.entries(labelsOf(protection));
  // A task that starts later may bring such a label.
  if (labels.some(([name]) => mesh.copiedLabels.has(name)) || selects(spec)) return [];
  const wanted = labels.map((pair) => pair.join("=")).join() || `namespace ${namespace}`;
  return [needsPort ? `${wanted}, with a port` : wanted];
}

/** Of the PeerAuthentications or Sidecars with the same reach, only the first applies. */
function outranked(mesh: MeshCoverage, protection: Protection): Finding[] {
  const reachOf = (one: Protection) =>
    `${one.is} ${!one.sidecar} ${one.namespace} ${hasSelector(one)}`;
  const { namespace } = protection;
  const targets = hasSelector(protection)
    ? [...mesh.selectedBy(protection)]
    : [{ namespace, labels: {} }];
  return targets.flatMap((target) => {
    const first = mesh.protectionsOf(target).find((one) => reachOf(one) === reachOf(protection));
    const message = `is ignored where ${first?.title} applies, which is older, or first by name`;
    return first === protection ? [] : { message, hint: "merge the two" };
  });
}

/** Templates, and `*` at either end, are the only wildcards of a path. */
const REGEX = /\.[*+]|[\^[\\|]|\$$|\(\?/;

/** The patterns in the lists that restrict access: those of a DENY, and the exceptions of an ALLOW. */
const restricting = (
  { is, rules }: Protection,
  wanted: string,
  sets = rules().flat(),
): string[] => [
  ...new Set(
    sets
      .flat()
      .filter(({ attribute, isNegated }) => attribute === wanted && isNegated === (is === "ALLOW"))
      .flatMap(({ patterns }) => patterns),
  ),
];

/** The accounts of hosts, of pods and of other trust domains are unknown. */
function unknownClients(mesh: MeshCoverage, protection: Protection): Finding[] {
  const partners = mesh.sources.TrustDomain.map(({ name }) => name);
  const isOfPartner = ({ attribute, patterns, isNegated }: Clause): boolean =>
    attribute === "trustDomains" && !isNegated && patterns.some((one) => partners.includes(one));
  const own = protection
    .rules()
    .flat()
    .filter((set) => !set.some(isOfPartner));
  const accounts = restricting(protection, "principals", own).flatMap((principal) => {
    const { trustDomain } = mesh.settings;
    const { account = [], otherDomain } = readPrincipal(principal, trustDomain, partners);
    return otherDomain && suggest(otherDomain, [trustDomain, ...partners]) ? principal : account;
  });
  const foreign = [SYSTEM_NAMESPACE, ...trustedNamespacesIn(mesh.sources.KubernetesCluster)];
  const unknown = [...accounts, ...restricting(protection, "namespaces", own)].filter(
    (name) =>
      !name.includes("*") && !mesh.clients.has(name) && !foreign.includes(name.split("/")[0] ?? ""),
  );
  const message = `names clients that no Workload has, so it keeps none of them out: ${formatList(unknown, LISTED_MAX)}`;
  return unknown.length === 0 ? [] : [{ message, hint: "correct or remove these names" }];
}

/** The TLS settings of a rule, or of one of its subsets, that no call gets. */
function unusedTls(mesh: MeshCoverage, rule: DestinationRule, discovered?: ReadonlySet<string>) {
  const { namespace, spec } = rule;
  const host = mesh.calls.hosts.resolve(spec.host, namespace);
  const alone = { namespace, titles: [], policy: spec.trafficPolicy, subsets: spec.subsets ?? [] };
  const named = [0, ...portSettingsOf(rule).map(({ port }) => port.number)];
  const declared = mesh.calls.portsAt(host);
  const isInMesh = isMeshOrImported(host) || coversHost(host, meshHost("*", namespace));
  const sourced = discovered?.keys().find((one) => coversHost(host, one)) ?? (!discovered && host);
  const calls: readonly Call[] = [
    ...declared,
    ...named.flatMap((port) => (isInMesh && sourced ? { host: sourced, port } : [])),
  ];
  const selector = { matchLabels: spec.workloadSelector?.matchLabels };
  const hasClient =
    !spec.workloadSelector ||
    !mesh.selectedBy({ is: "ports", namespace, spec: { selector } }).next().done;
  return [undefined, ...alone.subsets].flatMap((subset) => {
    const stated = (port: number) => policyOf(alone, subset, port);
    // Calls in the mesh use mTLS anyway.
    const protects = (port: number) =>
      stated(port).tls === "external" || (stated(port).tls === "mutual" && !isInMesh);
    const holds = (call: Call) =>
      protects(call.port) &&
      clientsOf(rule).some((client) => {
        mesh.work.spend(1);
        const { tls, clientTls } = stated(call.port);
        return isSameJson(
          { tls, clientTls },
          mesh.calls.tlsOf(client, { ...call, subset: subset?.name }),
        );
      });
    if (!named.some(protects) || (hasClient && calls.some(holds))) return [];
    const message = `sets TLS that no call to ${host} gets`;
    return {
      message,
      hint: "correct its host, port or selector, or merge it with the rule that applies",
    };
  });
}

function regexPaths(protection: Protection): Finding[] {
  const paths = restricting(protection, "paths").filter((path) => REGEX.test(path));
  const message = `has paths that look like regular expressions, but match literally: ${formatList(paths, LISTED_MAX)}`;
  return paths.length === 0
    ? []
    : [{ message, hint: "write a prefix such as `/admin/*`, or a template with `{*}`" }];
}

/** The hosts and ports in the rules that no selected workload serves. An app may serve any host. */
function unusedValues(mesh: MeshCoverage, protection: Protection): Finding[] {
  if (protection.is === "ALLOW") return [];
  const servedAt = (entry: EntryPoint, attribute: string): string[] => {
    if (attribute === "ports") return [entry.port === DYNAMIC ? "*" : `${entry.port}`];
    return entry.server ? [...new Set(mesh.routes.at(entry).map(({ host }) => host))] : ["*"];
  };
  return Object.entries({
    hosts: "no selected gateway routes",
    ports: "no selected workload has",
  }).flatMap(([attribute, owner]) => {
    const clauses = protection
      .rules()
      .flat(2)
      .filter((one) => one.attribute === attribute && !one.isNegated);
    let unused = [...new Set(clauses.flatMap(({ patterns }) => patterns))];
    let isSelected = false;
    for (const entry of mesh
      .selectedBy(protection)
      .flatMap((one) => entriesUnder(mesh, protection, one))) {
      if (unused.length === 0) break;
      const served = servedAt(entry, attribute);
      mesh.work.spend(unused.length * served.length * MATCH_WORK);
      unused = unused.filter((value) => !served.some((own) => overlaps(value, own, attribute)));
      isSelected = true;
    }
    const message = `names ${attribute} that ${owner}, so it protects nothing there: ${formatList(unused, LISTED_MAX)}`;
    return isSelected && unused.length > 0
      ? { message, hint: `correct or remove these ${attribute}` }
      : [];
  });
}

const entriesUnder = (mesh: MeshCoverage, protection: Protection, workload: DeclaredWorkload) =>
  mesh
    .entryPointsOf(workload)
    .filter(({ target }) => mesh.protectionsOf(target).includes(protection));

/** The parts of a protection that one of its workloads cannot enforce. */
function gapsAt(mesh: MeshCoverage, protection: Protection, workload: DeclaredWorkload): Finding[] {
  const name = `${workload.namespace}/${workload.name}`;
  const entries = entriesUnder(mesh, protection, workload);
  if (entries.length === 0) return [];
  const clauses = protection.rules().flat(2);
  const uses = (attribute: string) =>
    clauses.some((one) => one.attribute.toLowerCase() === attribute);
  const found: Finding[] = [];
  const add = (message: string, hint: string) => found.push({ message, hint });
  for (const entry of protection.needsParsing ? entries : []) {
    const opaque = mesh.admitted(mesh.protectionsOf(entry.target), { ...entry, protocol: "tcp" });
    if (entry.protocol === "auto" && opaque?.length !== 0)
      add(
        `does not apply to connections that do not begin with HTTP at port ${entry.port} of ${name}`,
        "declare the port's `protocol`",
      );
  }
  if (
    clauses.some(needsUser) &&
    !mesh.protectionsOf(workload).some(({ issuers }) => issuers?.length)
  )
    add(
      `matches on the end user, but no token is verified at ${name}`,
      "add a RequestAuthentication",
    );
  if (uses("connection.sni") && !entries.some(({ isTls }) => isTls))
    add(
      `matches on connection.sni, but no port of ${name} has an SNI`,
      "declare the port as TLS or HTTPS",
    );
  const { process, numTrustedProxies } = workload.spec;
  const removed = process.agent && !numTrustedProxies ? PROXY_HEADERS : [];
  for (const header of removed.filter((one) => uses(`request.headers[${one}]`)))
    add(
      `matches on ${header}, which the gateway ${name} removes from outside requests`,
      "use `remoteIpBlocks` or `hosts`, or set `numTrustedProxies`",
    );
  return found;
}
