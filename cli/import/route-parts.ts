// Translates the parts of one route: its match, header edits, timeout and retries. Consul's
// semantics are those of agent/xds/routes.go.

import type { HttpMatchSpec, StringMatchSpec } from "#agent/api/networking/http-match.ts";
import { headerName, headerOperations, retryOn } from "#agent/api/schema/http-fields.ts";
import { regexReason } from "#agent/api/schema/regex.ts";
import type { Fields } from "./consul/fields.ts";
import { filled } from "./draft.ts";

export type MatchType = "exact" | "prefix" | "suffix" | "regex" | "present";

export interface Comparison {
  readonly name: string;
  readonly matchType: MatchType;
  readonly value: string;
  readonly isInverted?: boolean;
}

export interface WrittenMatch {
  readonly path: Comparison | undefined;
  readonly ignoresCase?: boolean;
  readonly methods: readonly string[];
  readonly headers: readonly Comparison[];
  readonly query: readonly Comparison[];
}

/** The `Match.HTTP` of a service-router. */
export function readRouterMatch(http: Fields): WrittenMatch {
  const comparisonOf = (fields: Fields, stem: string, matchTypes: readonly MatchType[]) => {
    const [matchType, second] = matchTypes.filter((one) =>
      one === "present" ? fields.flag("Present") : fields.text(stem + one) !== "",
    );
    if (second !== undefined) fields.fail("", `must have only one of ${matchTypes.join(", ")}`);
    return (
      matchType && {
        name: "",
        matchType,
        value: matchType === "present" ? "" : fields.text(stem + matchType),
      }
    );
  };
  const named = (fields: Fields, matchTypes: readonly MatchType[]): Comparison => ({
    ...(comparisonOf(fields, "", matchTypes) ??
      fields.fail("", `must have one of ${matchTypes.join(", ")}`)),
    name: fields.text("Name"),
  });
  return {
    path: comparisonOf(http, "Path", ["exact", "prefix", "regex"]),
    ignoresCase: http.flag("CaseInsensitive"),
    methods: http.texts("Methods").map((one) => one.toUpperCase()),
    headers: http.children("Header").map((header) => ({
      ...named(header, ["exact", "prefix", "suffix", "regex", "present"]),
      isInverted: header.flag("Invert"),
    })),
    query: http.children("QueryParam").map((one) => named(one, ["exact", "regex", "present"])),
  };
}

/**
 * Returns undefined if a VirtualService cannot express the match, as with two conditions on one
 * header.
 */
export function matchOf(written: WrittenMatch): HttpMatchSpec | undefined {
  const { path, methods, query } = written;
  const all = written.headers.map((one) => ({ ...one, name: one.name.toLowerCase() }));
  const [host, ...hosts] = all.filter(({ name }) => name === "host" || name === ":authority");
  const headers = all.filter((one) => one !== host);
  const regexes = [path, ...all, ...query].filter((one) => one?.matchType === "regex");
  const isRepeated = [headers, query].some(
    (some) => new Set(some.map(({ name }) => name)).size < some.length,
  );
  if (isRepeated || hosts.length > 0 || host?.isInverted || host?.matchType === "present")
    return undefined;
  if (headers.some(({ name }) => !headerName.safeParse(name).success)) return undefined;
  if (regexes.some((one) => regexReason(one?.value ?? "") !== undefined)) return undefined;
  const byName = (some: readonly Comparison[]) =>
    filled(Object.fromEntries(some.map((one) => [one.name, stringMatchOf(one)])));
  // In Envoy an absent header matches no inverted comparison of values.
  const required = headers.flatMap((one): Comparison[] => {
    if (!one.isInverted) return [one];
    return one.matchType === "present" ? [] : [{ ...one, matchType: "present" }];
  });
  const [method] = methods;
  return {
    uri: path && stringMatchOf(path),
    ignoreUriCase: written.ignoresCase || undefined,
    method:
      methods.length > 1 ? { regex: methods.join("|") } : method ? { exact: method } : undefined,
    authority: host && stringMatchOf(host),
    headers: byName(required),
    withoutHeaders: byName(headers.filter(({ isInverted }) => isInverted)),
    queryParams: byName(query),
  };
}

function stringMatchOf({ matchType, value }: Comparison): StringMatchSpec {
  if (matchType === "suffix")
    return { regex: `.*${value.replaceAll(/[\\^$.*+?()[\]{}|]/g, "\\$&")}` };
  return matchType === "present" ? {} : { [matchType]: value };
}

interface Edits {
  readonly set?: Readonly<Record<string, string>> | undefined;
  readonly add?: Readonly<Record<string, string>> | undefined;
  readonly remove?: readonly string[] | undefined;
}
export interface HeaderEdits {
  readonly request?: Edits | undefined;
  readonly response?: Edits | undefined;
}

/**
 * Reads objects with Set, Add and Remove. Each edit that an agent would reject is omitted and
 * reported.
 */
export function readEdits(
  request: readonly Fields[],
  response: readonly Fields[],
): HeaderEdits | undefined {
  return mergeEdits(
    ...request.map((one) => ({ request: editsOf(one, "request") })),
    ...response.map((one) => ({ response: editsOf(one, "response") })),
  );
}

/** Reads an object with RequestHeaders and ResponseHeaders. */
export const readHeaders = (fields: Fields): HeaderEdits | undefined =>
  readEdits([fields.child("RequestHeaders")], [fields.child("ResponseHeaders")]);

function editsOf(fields: Fields, side: keyof HeaderEdits): Edits {
  const isValid = (path: string, edits: Edits): boolean => {
    const issue = headerOperations.safeParse({ [side]: edits }).error?.issues[0];
    if (issue !== undefined)
      fields.report(path, [
        "differs",
        "agents cannot edit this header, or do not know an operator in its value",
        "let the app do this edit",
      ]);
    return issue === undefined;
  };
  const valid = (name: string, verb: "set" | "add") =>
    Object.fromEntries(
      Object.entries(fields.textMap(name)).filter(([header, value]) =>
        isValid(`${name}.${header}`, { [verb]: { [header]: value } }),
      ),
    );
  return {
    set: valid("Set", "set"),
    add: valid("Add", "add"),
    remove: fields.texts("Remove").filter((one, i) => isValid(`Remove[${i}]`, { remove: [one] })),
  };
}

/** Later edits of one header replace earlier ones. */
export function mergeEdits(...all: readonly (HeaderEdits | undefined)[]): HeaderEdits | undefined {
  const merged = (side: keyof HeaderEdits): Edits | undefined => {
    const some = all.flatMap((one) => one?.[side] ?? []);
    const values = (verb: "set" | "add") =>
      filled(Object.fromEntries(some.flatMap((one) => Object.entries(one[verb] ?? {}))));
    const remove = filled([...new Set(some.flatMap((one) => one.remove ?? []))]);
    return filled({ set: values("set"), add: values("add"), remove });
  };
  return filled({ request: merged("request"), response: merged("response") });
}

/** Consul retries only on the conditions that a route names, by default once. */
export function readRetries(fields: Fields): object {
  const attempts = fields.number("NumRetries") || 1;
  const conditions = [
    ...fields.texts("RetryOn"),
    ...(fields.flag("RetryOnConnectFailure") ? ["connect-failure"] : []),
    ...fields.texts("RetryOnStatusCodes"),
  ];
  const known = [...new Set(conditions)].filter(
    (condition) => retryOn.safeParse(condition).success,
  );
  if (conditions.some((condition) => !known.includes(condition)))
    fields.report("RetryOn", [
      "differs",
      "agents do not know one of these retry conditions",
      "choose from the conditions of retryOn in /usr/share/doc/ironmesh/docs/reference/resources/virtualservice.md",
    ]);
  return known.length === 0 ? NO_RETRIES : { attempts, retryOn: known.join(",") };
}

/** An empty `retries` disables our default retries. */
export const NO_RETRIES = {};
