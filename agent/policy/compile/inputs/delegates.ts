// Inlines delegate VirtualServices, which have no hosts. A route with `delegate` is replaced by all
// routes of the delegate. As in Istio, the delegate's settings take precedence, and its matches
// must be within those of the delegating route.
// https://istio.io/latest/docs/reference/config/networking/virtual-service/#Delegate

import type { HttpMatchSpec, StringMatchSpec } from "#agent/api/networking/http-match.ts";
import type { HttpRouteSpec, VirtualServiceSpec } from "#agent/api/networking/virtual-service.ts";
import { isExportedTo } from "#agent/policy/match/exported.ts";
import type { ProblemList, Rule } from "./rule.ts";
import type { WorkMeter } from "./work-meter.ts";

type Part = Rule<VirtualServiceSpec>;
/** A VirtualService with all its delegates inlined. */
export type WholeVirtualService = VirtualServiceSpec & { readonly hosts: readonly string[] };

export function withDelegates(
  rules: readonly Part[],
  problems: ProblemList,
): Rule<WholeVirtualService>[] {
  const parts = new Map<string, Part>();
  for (const rule of rules)
    if (rule.spec.hosts === undefined) parts.set(`${rule.namespace}/${rule.name}`, rule);
  const used = new Set<Part>();
  const whole = rules.flatMap((rule) => {
    const { hosts, http } = rule.spec;
    if (hosts === undefined) return [];
    const routes = http?.flatMap((route, i) => {
      if (route.delegate === undefined) return route;
      const { name, namespace = rule.namespace } = route.delegate;
      const part = parts.get(`${namespace}/${name}`);
      const path = `spec.http[${i}].delegate`;
      if (part === undefined || !isExportedTo(rule.namespace, namespace, part.spec.exportTo)) {
        const why =
          part === undefined
            ? "it does not exist, or it has hosts"
            : "it is not exported to this namespace";
        problems.warn(rule.title, path, `means VirtualService ${namespace}/${name}, and ${why}`);
        return [];
      }
      used.add(part);
      problems.work?.spend(mergeWork(route, part, problems.work));
      return merged(route, part, rule, problems);
    });
    return { ...rule, spec: { ...rule.spec, hosts, ...(routes ? { http: routes } : {}) } };
  });
  for (const part of parts.values())
    if (!used.has(part))
      problems.warn(part.title, "spec.hosts", "is missing, and no VirtualService delegates here");
  return whole;
}

/** Each match of the route is combined with each match of the delegate. */
function mergeWork(route: HttpRouteSpec, { spec }: Part, work: WorkMeter): number {
  const own = (spec.http ?? []).reduce((sum, { match }) => sum + (match?.length || 1), 0);
  const root = route.match?.length || 1;
  return root * (own + work.sizeOf(spec)) + own * work.sizeOf(route);
}

function merged(
  { delegate: _, match, name, ...root }: HttpRouteSpec,
  part: Part,
  { title }: Part,
  problems: ProblemList,
): HttpRouteSpec[] {
  return (part.spec.http ?? []).flatMap((own, i) => {
    const matches = mergedMatches(match ?? [], own.match ?? []);
    if (matches === undefined) {
      const reason = `is ignored for ${title}, whose delegating route does not cover these matches`;
      problems.warn(part.title, `spec.http[${i}].match`, reason);
      return [];
    }
    const ownFields = Object.fromEntries(
      Object.entries(own).filter(([, value]) => value !== undefined),
    );
    return {
      ...inherited(root, own),
      ...withNamespace(ownFields, part.namespace),
      name: [name, own.name].filter(Boolean).join("-"),
      match: matches,
    };
  });
}

/** A delegate route that responds locally does not inherit forwarding settings. */
const inherited = (root: HttpRouteSpec, { route }: HttpRouteSpec): HttpRouteSpec =>
  route === undefined ? { headers: root.headers, corsPolicy: root.corsPolicy } : root;

/** Qualifies short names with the delegate's namespace. */
function withNamespace(route: HttpRouteSpec, namespace: string): HttpRouteSpec {
  const whole = <D extends { readonly host: string }>(to: D): D =>
    to.host.includes(".") ? to : { ...to, host: `${to.host}.${namespace}.svc.cluster.local` };
  const { route: destinations, mirror, mirrors } = route;
  return {
    ...route,
    ...(destinations === undefined
      ? {}
      : { route: destinations.map((one) => ({ ...one, destination: whole(one.destination) })) }),
    ...(mirror === undefined ? {} : { mirror: whole(mirror) }),
    ...(mirrors === undefined
      ? {}
      : { mirrors: mirrors.map((one) => ({ ...one, destination: whole(one.destination) })) }),
  };
}

/**
 * Combines each match of the delegate with each root match that contains it. Returns undefined if
 * some match is within none.
 */
function mergedMatches(
  root: readonly HttpMatchSpec[],
  own: readonly HttpMatchSpec[],
): HttpMatchSpec[] | undefined {
  if (root.length === 0 || own.length === 0) return [...root, ...own];
  const found = own.map((one) => root.filter((other) => isWithin(one, other)));
  if (found.some((others) => others.length === 0)) return undefined;
  return own.flatMap((one, i) => (found[i] ?? []).map((other) => mergedMatch(other, one)));
}

const MAPS = ["headers", "withoutHeaders", "queryParams", "sourceLabels"] as const;

function mergedMatch(root: HttpMatchSpec, own: HttpMatchSpec): HttpMatchSpec {
  const maps = MAPS.flatMap((name) =>
    (root[name] ?? own[name]) === undefined ? [] : [[name, { ...root[name], ...own[name] }]],
  );
  return {
    ...root,
    ...Object.fromEntries(Object.entries(own).filter(([, value]) => value !== undefined)),
    ...Object.fromEntries(maps),
    name: [root.name, own.name].filter(Boolean).join("-"),
  };
}

/** Istio's rules, which err on the side of reporting a conflict. */
function isWithin(own: HttpMatchSpec, root: HttpMatchSpec): boolean {
  const labels = Object.entries(own.sourceLabels ?? {});
  return (
    TEXTS.every((name) => isTextWithin(own[name], root[name])) &&
    NAMED.every((name) => areNamedWithin(own[name], root[name])) &&
    (root.ignoreUriCase ?? false) === (own.ignoreUriCase ?? false) &&
    (root.port === undefined || own.port === undefined || root.port === own.port) &&
    (!root.sourceNamespace || root.sourceNamespace === own.sourceNamespace) &&
    labels.every(([name, value]) => (root.sourceLabels?.[name] ?? value) === value) &&
    areGatewaysWithin(own.gateways ?? [], root.gateways ?? [])
  );
}

const TEXTS = ["uri", "scheme", "method", "authority"] as const;
const NAMED = ["headers", "withoutHeaders", "queryParams"] as const;

const areNamedWithin = (own: HttpMatchSpec["headers"], root: HttpMatchSpec["headers"]): boolean =>
  Object.entries(own ?? {}).every(([name, match]) => isTextWithin(match, root?.[name]));

const areGatewaysWithin = (own: readonly string[], root: readonly string[]): boolean =>
  root.length === 0 || own.every((name) => root.includes(name));

function isTextWithin(
  own: StringMatchSpec | undefined,
  root: StringMatchSpec | undefined,
): boolean {
  if (own === undefined || root === undefined) return true;
  if (own.regex !== undefined || root.regex !== undefined) return false;
  if (root.exact !== undefined) return own.exact === root.exact;
  const text = own.exact ?? own.prefix;
  return root.prefix !== undefined && text?.startsWith(root.prefix) === true;
}
