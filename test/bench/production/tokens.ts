// RS256 tokens of many users, which the server's proxy validates.
import { generateKeyPairSync, sign } from "node:crypto";
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { jwtFilter, typed } from "#test/differential/envoy-config.ts";
import { expectResponse, sendRequests, writeRequests } from "./requests.ts";
import { BACKEND, combine, type Features, resource, type Scenarios, times } from "./scenario.ts";

const ISSUER = "https://login.example.com";
const YEAR_2100 = 4_102_444_800;

interface Issued {
  readonly jwks: string;
  readonly tokens: readonly string[];
}

function issue(users: number): Issued {
  const { publicKey, privateKey } = generateKeyPairSync("rsa", { modulusLength: 2_048 });
  const encode = (part: object): string => Buffer.from(JSON.stringify(part)).toString("base64url");
  const key = { alg: "RS256", kid: "bench" };
  const tokens = times(users, (user) => {
    const signed = `${encode({ ...key, typ: "JWT" })}.${encode({
      iss: ISSUER,
      aud: "api",
      sub: crypto.randomUUID(),
      email: `user${user}@example.com`,
      iat: Math.floor(Date.now() / 1_000),
      exp: YEAR_2100,
      scope: "openid profile items:read",
      groups: times(20, (i) => `team-${(user * 31 + i * 97) % 2_000}-members`),
    })}`;
    return `${signed}.${sign("sha256", Buffer.from(signed), privateKey).toString("base64url")}`;
  });
  const jwks = JSON.stringify({ keys: [{ ...publicKey.export({ format: "jwk" }), ...key }] });
  return { jwks, tokens };
}

/** Signing 20,000 tokens takes 10 s, so later runs reuse them. */
function issueOnce(users: number): Issued {
  const path = `.cache/bench-tokens-${users}.json`;
  if (!existsSync(path)) writeFileSync(path, JSON.stringify(issue(users)));
  return JSON.parse(readFileSync(path, "utf8"));
}

export function userTokens(users: number, fromHeaders?: readonly { name: string }[]): Features {
  const { jwks, tokens } = issueOnce(users);
  const jwtRules = [
    { issuer: ISSUER, audiences: ["api"], jwks, ...(fromHeaders && { fromHeaders }) },
  ];
  const [first = "", second = ""] = tokens;
  const forged = first.replace(/[^.]*$/, second.replace(/.*\./, ""));
  return {
    resources: () => [
      resource("security.istio.io/v1", "RequestAuthentication", "users", {
        selector: BACKEND,
        jwtRules,
      }),
    ],
    inbound: {
      filters: [jwtFilter(ISSUER, jwks, { audiences: ["api"], from_headers: fromHeaders })],
    },
    requests: { headers: { Authorization: tokens.map((token) => `Bearer ${token}`) } },
    verify(contender, requests) {
      const headers = { Authorization: [`Bearer ${forged}`] };
      expectResponse(contender, { ...requests, headers }, /^\S+ 401/);
    },
  };
}

/** Each user has a few of the allowed groups, at any position in the token. */
function claimsPolicy(): Features {
  const values = ["admins", "team-1*", "team-2*", "*0-members"];
  const rule = {
    from: [{ source: { requestPrincipals: [`${ISSUER}/*`] } }],
    when: [{ key: "request.auth.claims[groups]", values }],
  };
  const spec = { selector: BACKEND, rules: [rule] };
  const claim = (key: string, value: object) => ({
    metadata: {
      filter: "envoy.filters.http.jwt_authn",
      path: [{ key: "payload" }, { key }],
      value,
    },
  });
  const groups = [
    { exact: "admins" },
    { prefix: "team-1" },
    { prefix: "team-2" },
    { suffix: "0-members" },
  ].map((string_match) =>
    claim("groups", {
      or_match: {
        value_matchers: [{ list_match: { one_of: { string_match } } }, { string_match }],
      },
    }),
  );
  const ids = [
    claim("iss", { string_match: { exact: ISSUER } }),
    claim("sub", { string_match: { safe_regex: { regex: ".+" } } }),
    { or_ids: { ids: groups } },
  ];
  const rules = {
    policies: { groups: { permissions: [{ any: true }], principals: [{ and_ids: { ids } }] } },
  };
  return {
    resources: () => [resource("security.istio.io/v1", "AuthorizationPolicy", "groups", spec)],
    inbound: { filters: [typed("filters.http.rbac.v3.RBAC", { rules })] },
    verify: (contender) => expectResponse(contender, {}, /^\S+ 403/),
  };
}

const TURNS_MAX = 40;

/**
 * Signing new tokens for each turn would take minutes. The agent caches tokens per location, so each
 * turn uses another header instead, and sends each token at most once.
 */
function newTokens(users: number): Features {
  const { tokens } = issueOnce(users);
  const names = times(TURNS_MAX, (turn) => ({ name: `token${turn}` }));
  const turns = new Map<string, number>();
  return {
    ...userTokens(users, names),
    send(contender, seconds) {
      const turn = turns.get(contender.name) ?? 0;
      if (turn === TURNS_MAX)
        throw new Error(`new tokens last for ${TURNS_MAX} turns: lower --rounds`);
      turns.set(contender.name, turn + 1);
      writeRequests({ headers: { [`token${turn}`]: tokens } });
      return sendRequests(contender, seconds, users);
    },
    verify: (contender) =>
      expectResponse(contender, { headers: { token0: [`${tokens[0]}AA`] } }, /^\S+ 401/),
  };
}

export const TOKEN_SCENARIOS: Scenarios = {
  claims: {
    title: "Tokens of 20,000 users, and a policy on principals and groups",
    features: () => combine(userTokens(20_000), claimsPolicy()),
    cpu: { must: 0.42, goal: 0.2 },
  },
  "new-tokens": {
    title: "A new RS256 token in every request",
    features: () => newTokens(20_000),
    cpu: { must: 0.7, goal: 0.42 },
  },
};
