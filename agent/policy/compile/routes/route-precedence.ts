// Chooses among the VirtualServices for one host, for a client in the mesh
// (docs/design/policies.md).
import { addTo } from "#agent/base/add-to.ts";
import type { WholeVirtualService } from "#agent/policy/compile/inputs/delegates.ts";
import type { ProblemList, Rule } from "#agent/policy/compile/inputs/rule.ts";
import { COMPARISON_WORK } from "#agent/policy/compile/inputs/work-meter.ts";
import type { Clients } from "#agent/policy/compile/services/clients.ts";
import { type ServiceSource, sourceFor } from "#agent/policy/compile/services/services.ts";
import { isExportedWherever, isPublic, visibleInOrder } from "#agent/policy/match/exported.ts";
import {
  coversHost,
  type HostResolver,
  mostSpecificFirst,
  wildcardMatches,
} from "#agent/policy/match/hosts.ts";

export type VirtualService = Rule<WholeVirtualService>;

/** The VirtualServices for each kind of traffic, in order of precedence. */
type ChosenRules = Readonly<Record<"http" | "connections", readonly VirtualService[]>>;

const NO_RULES: ChosenRules = { http: [], connections: [] };

export interface PrecedenceDeps {
  readonly services: readonly ServiceSource[];
  readonly hosts: HostResolver;
  readonly clients: Pick<Clients, "egressAt" | "egressOf">;
  readonly problems: ProblemList;
}

export class RoutePrecedence {
  readonly #deps: PrecedenceDeps;
  readonly #byHost = new Map<string, VirtualService[]>();
  /** Most specific first. */
  readonly #wildcards: readonly string[];
  readonly #positions: ReadonlyMap<VirtualService, number>;
  readonly #areAllPublic: boolean;

  /** `rules` must have the oldest first. */
  constructor(rules: readonly VirtualService[], deps: PrecedenceDeps) {
    this.#deps = deps;
    this.#positions = new Map(rules.map((rule, i) => [rule, i]));
    this.#areAllPublic = rules.every(({ spec }) => isPublic(spec.exportTo));
    for (const rule of rules) for (const i of rule.spec.hosts.keys()) this.#add(rule, i);
    const wildcards = [...this.#byHost.keys()].filter((host) => host.startsWith("*"));
    this.#wildcards = wildcards.sort(mostSpecificFirst);
  }

  /**
   * As in Istio, HTTP uses only the most specific host, and of a wildcard only its first
   * VirtualService. TCP and TLS use all, however specific their hosts are.
   */
  choose(service: ServiceSource, port: number, client: string): ChosenRules {
    const { host } = service;
    const { clients, problems } = this.#deps;
    problems.work?.spend(this.#wildcards.length * COMPARISON_WORK);
    const patterns = this.#wildcards.filter((pattern) => coversHost(pattern, host));
    if (patterns.length === 0 && !this.#byHost.has(host)) return NO_RULES;
    const listener = clients.egressAt(client, port);
    // A client never uses the routes of a hidden service, so they need not differ from the others'.
    const egress = listener?.importsService(sourceFor(service, client)) ? listener : undefined;
    const rulesOf = (name: string): VirtualService[] => {
      const rules = this.#byHost.get(name) ?? [];
      problems.work?.spendOnExports(rules);
      return visibleInOrder(rules, client).filter((rule) => egress?.importsRoutes(rule) ?? true);
    };
    const exact = host.startsWith("*") ? [] : rulesOf(host);
    const all = [...new Set([...exact, ...patterns.flatMap(rulesOf)])];
    const positionOf = (rule: VirtualService): number => this.#positions.get(rule) ?? 0;
    return {
      http: exact.length > 0 ? exact : all.slice(0, 1),
      connections: visibleInOrder(
        all.toSorted((a, b) => positionOf(a) - positionOf(b)),
        client,
      ),
    };
  }

  mayDiffer(client: string, other: string): boolean {
    const hasSidecar = (key: string): boolean => this.#deps.clients.egressOf(key).length > 0;
    return (
      this.#byHost.size > 0 && (!this.#areAllPublic || hasSidecar(client) || hasSidecar(other))
    );
  }

  /** True if two clients get other rules at this port, or in another order. */
  differs(service: ServiceSource, port: number, client: string, other: string): boolean {
    const titlesFor = (key: string): string => {
      const { http, connections } = this.choose(service, port, key);
      return [...http, ...connections].map(({ title }) => title).join();
    };
    return titlesFor(client) !== titlesFor(other);
  }

  #add(rule: VirtualService, at: number): void {
    const { hosts, problems } = this.#deps;
    const host = hosts.resolve(rule.spec.hosts[at] ?? "", rule.namespace);
    const isWildcard = host.startsWith("*");
    if (!isWildcard) this.#warnIfUnused(rule, host, `spec.hosts[${at}]`);
    const known = this.#byHost.get(host) ?? [];
    if (known.at(-1) === rule) return;
    const first = known.find((older) => {
      problems.work?.spendOnExports([older, rule]);
      return (isWildcard || older.spec.http) && shadows(older, rule);
    });
    if (first !== undefined && rule.spec.http !== undefined)
      problems.warn(
        rule.title,
        `spec.hosts[${at}]`,
        isWildcard
          ? `is also a host of ${first.title}, which is older, or first by name; a wildcard takes its http rules from one VirtualService, so merge the two`
          : `is already routed by the http rules of ${first.title}, which is older, or first by name; these rules apply only to ports and clients that it omits`,
      );
    addTo(this.#byHost, host, rule);
  }

  /** Warns about a rule that matches no traffic at all, which is most likely a mistake. */
  #warnIfUnused({ title, namespace, spec }: VirtualService, host: string, path: string): void {
    const { hosts, services, problems } = this.#deps;
    const found = hosts.find(host, namespace);
    if (found === undefined) {
      problems.work?.spend(services.length * COMPARISON_WORK);
      const wider = services.find((one) => wildcardMatches(one.host, host));
      const hasGateways = spec.gateways?.some((name) => name !== "mesh") === true;
      const reason =
        wider === undefined
          ? `and there is no such service: the rules ${hasGateways ? "apply to it only at gateways" : "are unused"}`
          : `which is part of ${wider.host}, and connections to its ports carry no host name: write a ServiceEntry for ${host} with \`addresses\`, or the rules never apply`;
      problems.warn(title, path, `means ${host}, ${reason}`);
      return;
    }
    const ports = services[found]?.ports ?? [];
    const protocols = ports.map((port) => port.protocol);
    if (spec.tls !== undefined && !ports.some(({ isTls }) => isTls))
      problems.warn(
        title,
        path,
        `has \`tls\` rules that never apply: no port of ${host} has protocol TLS or HTTPS`,
      );
    const opaque = ports.filter(({ protocol }) => protocol === "tcp" || protocol === "auto");
    const hasOnlyTls = (number?: number): boolean => {
      const matching = opaque.filter(({ port }) => port === (number ?? port));
      return matching.length > 0 && matching.every(({ isTls }) => isTls);
    };
    const matches = (spec.tcp ?? []).flatMap(({ match = [{}] }) => match);
    problems.work?.spend(matches.length * opaque.length * COMPARISON_WORK);
    if (
      matches.some(({ port, gateways }) => (gateways?.includes("mesh") ?? true) && hasOnlyTls(port))
    )
      problems.warn(
        title,
        path,
        `has \`tcp\` rules for a TLS or HTTPS port of ${host}, where they never apply: write \`tls\` rules, or declare the port as TCP`,
      );
    for (const [is, rules] of [
      ["tcp", spec.http],
      ["http", spec.tcp],
    ] as const)
      if (rules !== undefined && protocols.every((protocol) => [is, "udp"].includes(protocol)))
        problems.warn(
          title,
          path,
          `has rules that never apply: all ports of ${host} are ${[...new Set(protocols)].join(" or ")}`,
        );
  }
}

/** True if the older rule precedes the newer one for all clients. */
function shadows(older: VirtualService, newer: VirtualService): boolean {
  if (isPublic(older.spec.exportTo)) return isPublic(newer.spec.exportTo);
  return older.namespace === newer.namespace && isExportedWherever(older, newer);
}
