// Randomised test of requests that wait for JWKS, then for an ext_authz check with their body, then
// at a concurrency limit. Meanwhile clients disconnect, keys change and snapshots arrive. In any
// order, every allowed request gets its response and nothing leaks.

import { expect, test } from "bun:test";
import { parseKeySet } from "#agent/api/security/jwks.ts";
import { SeededRandom } from "#agent/base/clock.ts";
import { compileTokenRules } from "#agent/policy/compile/workloads/request-authentication.ts";
import { jwtAuthenticators } from "#agent/proxy/filters/jwt.ts";
import { sampleSize } from "#test/support/base/full-tier.ts";
import type { TextEnd } from "#test/support/base/text-stream.ts";
import { bytesOfLatin1 } from "#test/support/http/naive-http1.ts";
import { type Hop, OK } from "#test/support/http/one-hop.ts";
import { allows, providerWithBody, withExtAuthz } from "#test/support/mesh/ext-authz-fixture.ts";
import { serverWorkload } from "#test/support/mesh/mesh-fixture.ts";
import { keySetOf, Signer } from "#test/support/security/tokens.ts";

const SEEDS = sampleSize(15);
const STEPS = 50;
const KEYS_URL = "https://id.example.com/keys";
const spec = { jwtRules: [{ issuer: "id", jwksUri: KEYS_URL }] };
const tokenRules = compileTokenRules(
  [{ name: "a", namespace: "default", labels: {}, title: "", spec }],
  { namespace: "default", labels: {} },
  "istio-system",
);
const limitOf = (maxRequests: number) => ({
  name: "default/one",
  maxRequests,
  queueRequests: 100,
  queueMs: 60_000,
  weights: [],
  slot: 500,
  callerSlots: [505, 510, 515, 520],
});
const SLOTS = [500, 501, 505, 506, 510, 511, 515, 516, 520, 521];
const WHOLE = /\r\n\r\n(x*END)?$/;

interface Client {
  readonly end: TextEnd;
  readonly requests: number;
  /** Not sent yet. */
  rest: string;
}

function respondToSome(ends: readonly TextEnd[], text: string, random: SeededRandom): void {
  for (const end of ends) {
    if (end.closed !== undefined || !WHOLE.test(end.text) || random.unit() < 0.5) continue;
    end.take();
    end.send(bytesOfLatin1(text));
  }
}

function newClient(hop: Hop, token: string, random: SeededRandom): Client {
  const authorization = random.unit() < 0.8 ? `authorization: Bearer ${token}\r\n` : "";
  const requests = random.unit() < 0.3 ? 2 : 1;
  const texts = Array.from({ length: requests }, () => {
    const body = random.unit() < 0.5 ? "" : `${"x".repeat(5 * random.unit())}END`;
    return `POST / HTTP/1.1\r\nhost: shop\r\n${authorization}content-length: ${body.length}\r\n\r\n${body}`;
  });
  return { end: hop.dial(), requests, rest: texts.join("") };
}

async function run(
  seed: number,
  signers: readonly Signer[],
  tokens: readonly string[],
): Promise<void> {
  const random = new SeededRandom(seed);
  const pick = (count: number): number => Math.floor(random.unit() * count);
  const more = { tokenRules, concurrencyLimit: limitOf(2) };
  const { hop, checks } = withExtAuthz(() => {}, providerWithBody(), {}, more, "");
  const { plane, slots } = hop.mesh.server;
  const publish = (count: number) => {
    const keys = parseKeySet(keySetOf(...signers.slice(0, count)));
    jwtAuthenticators(plane).onKeys([{ url: KEYS_URL, keys }]);
  };
  publish(2);
  const snapshot = plane.view?.snapshot;
  const authorization = snapshot?.workloads[0]?.authorization;
  const clients: Client[] = [];
  const step = async (action: number): Promise<void> => {
    if (action < 4) clients.push(newClient(hop, tokens[pick(tokens.length)] ?? "", random));
    else if (action === 4) clients.splice(pick(clients.length), 1)[0]?.end.stream?.reset();
    else if (action === 5) {
      const extAuthz = authorization?.extAuthz?.map((one) => ({
        ...one,
        provider: { ...one.provider, statusOnError: 500 + pick(2) }, // A changed provider is checked again.
      }));
      const concurrencyLimit = limitOf(1 + pick(3));
      const changes = { ...more, authorization: { ...authorization, extAuthz }, concurrencyLimit };
      const workloads = [serverWorkload(changes as never)];
      hop.mesh.swapServer({ ...snapshot, version: 3 + clients.length, workloads });
    }
    for (const client of clients) {
      const sent = random.unit() < 0.5 ? client.rest.length : pick(client.rest.length);
      client.end.send(bytesOfLatin1(client.rest.slice(0, sent)));
      client.rest = client.rest.slice(sent);
    }
    respondToSome(checks, allows(), random);
    respondToSome(hop.apps, OK, random);
    hop.pass(pick(20));
    if (action < 7) publish(1 + pick(2));
    await new Promise((resolve) => setTimeout(resolve, 0)); // Signatures are verified in real time.
  };
  for (let i = 0; i < STEPS; i++) await step(pick(8));
  const drain = (): Promise<void> => hop.mesh.server.tokensVerified().then(() => step(7));
  for (let i = 0; i < 500 && plane.context.pausedRequests + slots.read(500) > 0; i++) await drain();
  for (let i = 0; i < 20; i++) await drain();
  for (const { end, requests } of clients) {
    const statuses = Array.from(end.text.matchAll(/HTTP\/1.1 (\d+)/g), ([, status]) => status);
    expect([seed, ...statuses]).toEqual([seed, ...Array.from({ length: requests }, () => "200")]);
  }
  const { pausedRequestQuota: roomForRequests, pausedByteQuota: roomForBytes } = plane.context;
  const held = [roomForRequests, roomForBytes].flatMap(({ used, callers }) => [used, callers]);
  expect([...held, ...SLOTS.map((slot) => slots.read(slot))]).toEqual(
    Array.from({ length: held.length + SLOTS.length }, () => 0),
  );
  for (const { end } of clients) end.stream?.reset();
  hop.expectNothingLeft();
}

test("every allowed request is served, through all pauses and concurrent changes", async () => {
  const signers = [await Signer.make("ES256"), await Signer.make("ES256", "other")] as const;
  const users = Array.from({ length: 40 }, (_, i) => `user ${i}`);
  const tokens = await Promise.all(users.map((sub) => signers[0].sign({ iss: "id", sub })));
  for (let seed = 1; seed <= SEEDS; seed++) await run(seed, signers, tokens);
});
