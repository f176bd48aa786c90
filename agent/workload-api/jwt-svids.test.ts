import { expect, test } from "bun:test";
import { err, ok } from "#agent/base/result.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { JwtSvids } from "./jwt-svids.ts";

const part = (value: object) => Buffer.from(JSON.stringify(value)).toString("base64url");

function setUp() {
  const clock = new VirtualClock();
  const server = { signed: 0, isDown: false, kid: "one" };
  const post = async (path: string) => {
    if (server.isDown) return err({ is: "unreachable" as const, reason: "down" });
    if (path.endsWith("svids")) server.signed++;
    const { kid, signed } = server;
    return ok({ keys: [{ kid }], token: `${part({ alg: "RS256", kid })}.${part({})}.${signed}` });
  };
  const svids = new JwtSvids({ clock, client: () => ({ post }) });
  /** Returns the token's number, or the status. */
  const fetch = async (audience = "a", workload = "web") => {
    const token = await svids.fetch(workload, { identity: "id", audiences: [audience] });
    return token.ok ? token.value.split(".")[2] : token.error.status;
  };
  return { clock, server, fetch };
}

test("concurrent calls share one token, which is renewed in the background at half its life", async () => {
  const { clock, fetch } = setUp();
  expect(await Promise.all([fetch(), fetch()])).toEqual(["1", "1"]);
  clock.pass(150_000);
  expect([await fetch(), await fetch()]).toEqual(["1", "2"]);
});

test("without a server, a token serves until 30 s before it expires", async () => {
  const { clock, server, fetch } = setUp();
  await fetch();
  server.isDown = true;
  clock.pass(269_000);
  expect(await fetch()).toBe("1");
  clock.pass(1_000);
  expect(await fetch()).toBe("UNAVAILABLE");
});

test("a cached token is replaced after its key was removed", async () => {
  const { clock, server, fetch } = setUp();
  await fetch();
  server.kid = "two";
  clock.pass(60_000);
  await fetch();
  expect(await fetch()).toBe("2");
});

test("a workload at its limit keeps its cached tokens, and does not limit another", async () => {
  const { fetch } = setUp();
  for (let i = 0; i < 32; i++) await fetch(`${i}`);
  expect([await fetch(), await fetch("0"), await fetch("a", "other")]).toEqual([
    "RESOURCE_EXHAUSTED",
    "1",
    "33",
  ]);
});
