// Compares indexed routes and policies with a plain scan, and counts the steps of long lists.
import { expect, test } from "bun:test";
import fc from "fast-check";
import type { AuthorizationRule } from "#agent/policy/authorization-rules.ts";
import type { AuthzInput } from "#agent/policy/authz/attributes.ts";
import { ruleMatches } from "#agent/policy/authz/clauses.ts";
import {
  appliesTo,
  firstMatchingPolicy,
  matchingPolicies,
} from "#agent/policy/authz/matching-policies.ts";
import { defaultHttpRoute } from "#agent/policy/default-route.ts";
import { routeIn } from "#agent/policy/lookup/match-route.ts";
import { matchingSteps } from "#agent/policy/match/matching-steps.ts";
import { headerReader } from "#agent/policy/request-view.ts";
import type { HttpMatch, HttpRoute } from "#agent/policy/routing.ts";
import { sampleSize } from "#test/support/base/full-tier.ts";

const toRoute = (match: HttpMatch, i: number): HttpRoute => ({
  ...defaultHttpRoute(0),
  name: `${i}`,
  matches: [match],
});
const toRule = (rule: Partial<AuthorizationRule>): AuthorizationRule => ({
  from: [],
  to: [],
  when: [],
  ...rule,
});

const words = (text: string) => fc.constantFrom(...text.split(" "));
const few = <T>(item: fc.Arbitrary<T>, minLength = 1) =>
  fc.array(item, { minLength, maxLength: 2 });
const many = <T>(item: fc.Arbitrary<T>) =>
  fc.array(item, { minLength: 12, maxLength: 48, size: "max" });
const optional = <T>(item: fc.Arbitrary<T>) => fc.option(item, { nil: undefined });

const text = words("a b A ab a/b a,b ü Ü a. *");
const path = words("/ /a /A /ab /a/ /a/b /a/b/a /b//a /a?x=a /a/b?x=b /a%c3 /\u212a /k");
const claim = fc.oneof(text, few(text), fc.constant(1));
const requests = fc
  .record({
    method: text,
    path,
    authority: text,
    scheme: text,
    fields: fc.oneof(
      few(fc.tuple(words("x y"), text), 0),
      few(fc.tuple(words("x"), words("a b")), 2),
    ),
    user: optional(fc.record({ claims: fc.record({ iss: text, sub: text, x: claim, y: claim }) })),
  })
  .map(({ fields, ...request }) => ({ ...request, ...headerReader(fields) }));

type Fields = Record<string, fc.Arbitrary<unknown>>;
/** The items of a list use the same few fields, so that these are indexed and often match. */
const someFields = (fields: Fields) =>
  few(fc.constantFrom(...Object.entries(fields))).map((entries) =>
    fc.record(Object.fromEntries(entries.map(([name, value]) => [name, optional(value)]))),
  );

const stringMatch = (value: fc.Arbitrary<string>) =>
  fc.oneof(
    { weight: 6, arbitrary: fc.record({ is: words("exact prefix"), value }) },
    {
      weight: 3,
      arbitrary: fc.record({
        is: words("regex"),
        value: words("/?a.* .*b /[^/]+/b (?i)/?a a|ü .. \\x61"),
      }),
    },
    fc.constant({ is: "present" }),
  );
const named = few(fc.record({ name: words("x x y"), match: stringMatch(text) }));
const claims = few(fc.record({ path: fc.tuple(words("x y")), match: stringMatch(text) }));
const routeLists = fc.oneof(
  many(fc.record({ uri: stringMatch(path), ignoreUriCase: fc.boolean() })),
  {
    weight: 5,
    arbitrary: someFields({
      uri: stringMatch(path),
      method: stringMatch(text),
      authority: stringMatch(text),
      scheme: stringMatch(text),
      headers: named,
      withoutHeaders: named,
      queryParams: named,
      claims,
      withoutClaims: claims,
    }).chain(many),
  },
) as fc.Arbitrary<HttpMatch[]>;

test("the index finds the same route as a scan", () => {
  const sample = fc.sample(requests, { numRuns: 60, seed: 1 });
  fc.assert(
    fc.property(routeLists, (matches) => {
      const routes = matches.map(toRoute);
      const singles = routes.map((route) => [route]);
      for (const request of sample)
        expect(routeIn(routes, request)).toBe(
          singles.find((single) => routeIn(single, request))?.[0],
        );
    }),
    { numRuns: sampleSize(300), seed: 1 },
  );
});

const patterns = few(words("a b A a. ü a,b a/b a* *b *a* * a/* */b a/ns/a/sa/b 80 10.0.0.0/8"));
const paths = few(words("/a /A /a* *a * /{*} /{*}/b /a/{**} /{**}/a /{*}/{*}/a /a%C3"));
const withPatterns = (names: string): Fields =>
  Object.fromEntries(names.split(" ").map((name) => [name, patterns]));
const sources = someFields(
  withPatterns(
    "principals notPrincipals namespaces serviceAccounts trustDomains requestPrincipals",
  ),
);
const operations = someFields({
  ...withPatterns("methods hosts notHosts"),
  paths,
  ports: few(fc.constantFrom(80, 81)),
});
const keys = fc.oneof(
  fc.record({ is: words("header"), name: words("x x :authority") }),
  fc.record({ is: words("claim"), path: fc.tuple(words("x y")) }),
  fc.record({
    is: words("source.ip source.namespace destination.port connection.sni request.auth.principal"),
  }),
);
const policyLists = fc
  .tuple(sources, operations, few(keys))
  .chain(([source, operation, someKeys]) => {
    const key = fc.constantFrom(...someKeys);
    const condition = fc.oneof(
      fc.record({ key, values: patterns }),
      fc.record({ key, notValues: patterns }),
    );
    const rule = fc.record({
      from: few(source, 0),
      to: few(operation, 0),
      when: few(condition, 0),
    });
    const rules = few(rule as fc.Arbitrary<AuthorizationRule>, 0);
    return many(fc.record({ rules, ports: fc.constantFrom(undefined, [80]) }));
  })
  .map((policies) => policies.map((policy, i) => ({ ...policy, policy: `${i}` })));
const calls: fc.Arbitrary<AuthzInput> = fc.record({
  caller: fc.record({
    identity: optional(words("spiffe://a/ns/a/sa/b spiffe://b/ns/bab/sa/a spiffe://a/b")),
    address: words("10.0.0.1"),
  }),
  destination: fc.record({ port: fc.constantFrom(80, 81), address: words("10.0.0.2") }),
  request: optional(requests),
  serverName: optional(text),
});

/** Without this, the next list of rules might be scanned. */
function allowNextBuild(): void {
  matchingSteps.total += 10_000_000;
}

test("the index finds the same policies as a scan", () => {
  const sample = fc.sample(calls, { numRuns: 60, seed: 1 });
  fc.assert(
    fc.property(policyLists, fc.constantFrom("allow", "deny"), (policies, action) => {
      allowNextBuild();
      for (const call of sample) {
        const expected = policies.filter(
          (policy) =>
            appliesTo(policy, call) && policy.rules.some((rule) => ruleMatches(rule, call, action)),
        );
        expect(matchingPolicies(policies, call, action)).toEqual(expected);
        expect(firstMatchingPolicy(policies, call, action)).toBe(expected[0]);
      }
    }),
    { numRuns: sampleSize(400), seed: 1 },
  );
});

/** Matches only the last of 2,000 items. */
const LAST = {
  caller: { identity: "spiffe://mesh/ns/n1999/sa/web", address: "10.0.0.1" },
  destination: { port: 80, address: "10.0.0.2" },
  request: {
    method: "GET",
    scheme: "http",
    authority: "www.n1999.example",
    path: "/v1/n1999/a.n1999?q=n1999",
    user: { claims: { iss: "idp", sub: "n1999", groups: ["staff", "n1999"] } },
    ...headerReader([
      ["tenant", "n1999"],
      ["row", "49"],
      ["column", "39"],
    ]),
  },
};
const NAMES = Array.from({ length: 2_000 }, (_, i) => `n${i}`);
const exact = (name: string, value: string | number) =>
  ({ name, match: { is: "exact", value: `${value}` } }) as const;

function expectLastInFewSteps(find: () => string | undefined): void {
  allowNextBuild();
  expect(find()).toBe("1999");
  const before = matchingSteps.total;
  find();
  expect(matchingSteps.total - before).toBeLessThan(150);
}

test.each<[string, (name: string, i: number) => HttpMatch]>([
  ["a prefix", (name) => ({ uri: { is: "prefix", value: `/v1/${name}/` } })],
  [
    "a prefix in any case",
    (name) => ({ uri: { is: "prefix", value: `/V1/${name}/` }, ignoreUriCase: true }),
  ],
  ["a regex", (name) => ({ uri: { is: "regex", value: `/v[0-9]+/${name}(/.*)?` } })],
  ["the host", (name) => ({ authority: { is: "exact", value: `www.${name}.example` } })],
  ["a header", (name) => ({ headers: [exact("tenant", name)] })],
  [
    "two headers",
    (_, i) => ({ headers: [exact("row", i % 50), exact("column", Math.floor(i / 50))] }),
  ],
  ["the query", (name) => ({ queryParams: [exact("q", name)] })],
  ["a claim", (value) => ({ claims: [{ path: ["groups"], match: { is: "exact", value } }] })],
])("2,000 routes that differ in %s take few steps", (_, toMatch) => {
  const routes = NAMES.map(toMatch).map(toRoute);
  expectLastInFewSteps(() => routeIn(routes, LAST.request)?.name);
});

test.each<[string, (name: string) => Partial<AuthorizationRule>]>([
  ["a template", (name) => ({ to: [{ methods: ["GET"], paths: [`/{*}/${name}/{**}`] }] })],
  ["a suffix", (name) => ({ to: [{ paths: [`*.${name}`] }] })],
  ["the host", (name) => ({ to: [{ hosts: [`*.${name}.example`] }] })],
  ["the principal", (name) => ({ from: [{ principals: [`mesh/ns/${name}/sa/web`] }] })],
  ["the namespace", (name) => ({ from: [{ namespaces: [name] }] })],
  ["the user", (name) => ({ from: [{ requestPrincipals: [`idp/${name}`] }] })],
  ["a header", (name) => ({ when: [{ key: { is: "header", name: "tenant" }, values: [name] }] })],
  [
    "a claim",
    (name) => ({ when: [{ key: { is: "claim", path: ["groups"], key: "" }, values: [name] }] }),
  ],
])("2,000 policies that differ in %s take few steps", (_, toClauses) => {
  const policies = NAMES.map((name, i) => ({ policy: `${i}`, rules: [toRule(toClauses(name))] }));
  expectLastInFewSteps(() => firstMatchingPolicy(policies, LAST, "allow")?.policy);
});

test("after one list of rules is indexed, the next is scanned until that has cost as much", () => {
  const rules = NAMES.map((name) => toRule({ from: [{ namespaces: [name] }] }));
  const first = [{ policy: "first", rules: rules.slice(1) }];
  const second = [{ policy: "second", rules: rules.slice(2) }];
  const isScanned = (policies: typeof first): boolean => {
    const before = matchingSteps.total;
    expect(firstMatchingPolicy(policies, LAST, "deny")).toBe(policies[0]);
    return matchingSteps.total - before > rules.length;
  };
  allowNextBuild();
  expect(isScanned(first)).toBe(false);
  expect(Array.from({ length: 100 }, () => isScanned(second)).indexOf(false)).toBeGreaterThan(10);
});

test("the index never skips a route with an unusable regex, so no later route gets the request", () => {
  const others = NAMES.slice(0, 20).map((name) => ({ queryParams: [exact("q", name)] }));
  const match = { is: "regex", value: "/other[b-a]" } as const;
  for (const unusable of [
    { uri: match },
    { scheme: match },
    { withoutHeaders: [{ name: "x", match }] },
  ]) {
    const routes = [...others, { ...others[0], ...unusable }, {}].map(toRoute);
    expect(routeIn(routes, LAST.request)).toBeUndefined();
  }
});
