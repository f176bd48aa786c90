// RS256 tokens of many users, which the server's proxy validates.
import { generateKeyPairSync, sign } from "node:crypto";
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { translateJwtRules } from "#test/differential/istio/inbound.ts";
import { expectResponse } from "./requests.ts";
import { BACKEND, type Features, resource, times } from "./scenario.ts";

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

export function userTokens(users: number): Features {
  const { jwks, tokens } = issueOnce(users);
  const jwtRules = [{ issuer: ISSUER, audiences: ["api"], jwks }];
  const [first = "", second = ""] = tokens;
  const forged = first.replace(/[^.]*$/, second.replace(/.*\./, ""));
  return {
    resources: () => [
      resource("security.istio.io/v1", "RequestAuthentication", "users", {
        selector: BACKEND,
        jwtRules,
      }),
    ],
    inbound: { filters: [translateJwtRules(jwtRules)] },
    requests: { headers: { Authorization: tokens.map((token) => `Bearer ${token}`) } },
    verify(contender, requests) {
      const headers = { Authorization: [`Bearer ${forged}`] };
      expectResponse(contender, { ...requests, headers }, /^\S+ 401/);
    },
  };
}
