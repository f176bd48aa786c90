// RS256 tokens of many users, which the server's proxy validates. The agent and Envoy both cache
// verified tokens. Envoy's cache has its default size of 100.
import { generateKeyPairSync, sign } from "node:crypto";
import { envoyCounter } from "#test/bench/envoy.ts";
import { jwtFilter } from "#test/differential/envoy-config.ts";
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

export function userTokens(users: number): Features {
  const { jwks, tokens } = issue(users);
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
    inbound: {
      filters: [jwtFilter(ISSUER, jwks, { audiences: ["api"], jwt_cache_config: {} })],
    },
    requests: { headers: { Authorization: tokens.map((token) => `Bearer ${token}`) } },
    async verify(contender, requests, sent) {
      if (contender.site === undefined) await expectCacheHits(sent, users);
      const headers = { Authorization: [`Bearer ${forged}`] };
      expectResponse(contender, { ...requests, headers }, /^\S+ 401/);
    },
  };
}

/** Only the first request of each user may miss Envoy's cache. */
async function expectCacheHits(sent: number, users: number): Promise<void> {
  const hits = await envoyCounter("inbound", "jwt_cache_hit");
  const report = `Envoy's token cache had ${hits} hits in ${sent} requests of ${users} users`;
  if (!(hits > 0 && hits >= sent - users)) throw new Error(report);
  console.error(report);
}
