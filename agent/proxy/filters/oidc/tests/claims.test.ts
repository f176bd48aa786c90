// Tests that policies and the app see a user's claims as the provider stated them.
import { expect, test } from "bun:test";
import { normalizedBody } from "#agent/pki/oidc/provider-response.ts";
import { resource, valuesIn } from "#test/support/gateway/login-mesh.ts";
import { AT_GATEWAY, OidcWorld } from "#test/support/gateway/oidc-mesh.ts";
import { keySetOf, Signer } from "#test/support/security/tokens.ts";

const world = new OidcWorld(true);
const selector = AT_GATEWAY;

function setUserInfo(claims: object): void {
  world.editResponse = (path, body) => path === "/me" && Object.assign(body, claims);
}

const allow = (claim: string, ...values: string[]) =>
  resource("AuthorizationPolicy", {
    selector,
    rules: values.map((value) => ({
      when: [{ key: `request.auth.claims[${claim}]`, values: [value] }],
    })),
  });

test.each([
  { email_verified: false },
  { email_verified: "false" },
  { email: "boss@example.com", email_verified: undefined },
])("an unverified address needs allowUnverifiedEmail: %j", async (claims) => {
  const gateway = await world.gateway();
  const refreshed = await gateway.logIn();
  setUserInfo(claims);
  world.passMinutes(6);
  const jar = await gateway.logIn();
  expect([await gateway.status("/", jar), await gateway.status("/", refreshed)]).toEqual([
    403, 403,
  ]);
  const lenient = world.policy({ allowUnverifiedEmail: true });
  gateway.apply(lenient);
  expect(await gateway.status("/", jar)).toBe(200);
  gateway.apply(lenient, allow("email_verified", "true"));
  expect(await gateway.status("/", jar)).toBe(403);
  setUserInfo({});
  world.passMinutes(6);
  expect(await gateway.status("/", jar)).toBe(200);
});

test.each([0, 100])(
  "a token's boolean or number matches only its exact text, among %d other rules",
  async (length) => {
    const signer = await Signer.make("ES256", "api");
    const others = Array.from({ length }, (_, i) => `other-${i}`);
    const gateway = await world.gateway(
      resource("RequestAuthentication", { selector, jwtRules: [{ jwks: keySetOf(signer) }] }),
      allow("level", ...others, "true", "7", "8*", "*e"),
    );
    const statuses: number[] = [];
    for (const level of [true, 7, [1, 7], false, 80, { a: 7 }]) {
      const token = await signer.sign({ iss: "api", sub: "batch", level });
      statuses.push(await gateway.status("/", undefined, `authorization: Bearer ${token}`));
    }
    expect(statuses).toEqual([200, 200, 200, 403, 403, 403]);
  },
);

test("a claim that a header would alter is not sent", async () => {
  const gateway = await world.gateway();
  for (const email of [" a@b", "a@b ", "a@b\n", "a@b\u00a0", "a@b\u0085", "a\ud800@b"]) {
    setUserInfo({ email });
    const { status, body } = await gateway.send("/", await gateway.logIn());
    expect([email, status, valuesIn(body, "x-email")]).toEqual([email, 200, []]);
  }
});

test("a large integer in UserInfo keeps its digits", () => {
  const body = normalizedBody(Buffer.from('{"id":9007199254740993,"level":7}'));
  expect(JSON.parse(`${body}`)).toEqual({ id: "9007199254740993", level: 7 });
});

test("an old ID token does not keep a group that UserInfo has withdrawn", async () => {
  const gateway = await world.gateway(world.policy(), allow("groups", "staff"));
  const jar = await gateway.logIn();
  expect(await gateway.status("/", jar)).toBe(200);
  world.editResponse = (_path, body) =>
    Object.assign(body, { groups: undefined, id_token: undefined });
  for (let i = 0; i < 2; i++) {
    world.passMinutes(6);
    expect(await gateway.status("/", jar)).toBe(403);
  }
});
