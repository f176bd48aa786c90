// Tests ACME orders against a hostile or broken ACME server. Each must fail with a reason, in
// bounded time and memory.
import { afterEach, beforeEach, expect, test } from "bun:test";
import { createServer, type Server } from "node:https";
import type { AddressInfo } from "node:net";
import { testCa, testLeaf } from "#test/support/security/test-pki.ts";
import { makeAccountKey, orderCertificate, termsOf } from "./acme-order.ts";

interface StubResponse {
  readonly status?: number;
  readonly body: unknown;
  readonly fields?: Record<string, string>;
}
let server: Server;
let url: string;
let roots: string;
/** The ACME server's responses, by path. */
let responses: Record<string, StubResponse>;
let published: string[];

const TOKEN = "evaGxfADs6pSRb2LAv9IZf17Dt3juxGJ-PCt92wr-oA";
const authorization = (token: string) => ({
  status: "pending",
  identifier: { type: "dns", value: "shop.example.com" },
  challenges: [{ type: "http-01", url: `${url}/challenge`, token, status: "pending" }],
});

beforeEach(async () => {
  const ca = await testCa();
  const { certificates, keyPem } = await testLeaf(ca, ["127.0.0.1"]);
  roots = ca.pem;
  server = createServer({ cert: certificates.join(""), key: keyPem }, (request, response) => {
    const {
      status = 200,
      body,
      fields,
    } = responses[request.url ?? ""] ?? { status: 404, body: {} };
    response.writeHead(status, {
      "content-type": "application/json",
      "replay-nonce": "a-nonce",
      ...fields,
    });
    response.end(JSON.stringify(body));
  });
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  url = `https://127.0.0.1:${(server.address() as AddressInfo).port}`;
  published = [];
  responses = {
    "/dir": {
      body: {
        newNonce: `${url}/nonce`,
        newAccount: `${url}/account`,
        newOrder: `${url}/order`,
        meta: { termsOfService: "https://acme.test/terms" },
      },
    },
    "/nonce": { body: {} },
    "/account": { status: 201, body: {}, fields: { location: `${url}/account/1` } },
    "/order": {
      status: 201,
      body: { status: "pending", authorizations: [`${url}/proof`], finalize: `${url}/finalize` },
      fields: { location: `${url}/order/1` },
    },
    "/proof": { body: authorization(TOKEN) },
    "/challenge": { body: { status: "invalid", error: { detail: "nobody answers at port 80" } } },
  };
});
afterEach(() => server.close());

const order = async () => {
  const account = { keyPem: await makeAccountKey() };
  const refused = await orderCertificate(
    ["shop.example.com"],
    { directory: `${url}/dir`, roots },
    account,
    {
      publish: async (challenges) => {
        published = challenges.map(({ keyAuthorization: answer }) => answer);
      },
    },
  ).catch((error: unknown) => error);
  return refused as { readonly message: string; readonly retryAfterMs?: number };
};

test("the ACME server's terms and its reason for rejecting a host are reported", async () => {
  expect(await termsOf({ directory: `${url}/dir`, roots })).toBe("https://acme.test/terms");
  expect((await order()).message).toBe("nobody answers at port 80");
  expect(published[0]).toStartWith(`${TOKEN}.`);
});

test("a challenge token that would be a path on the gateway hosts is rejected", async () => {
  responses["/proof"] = { body: authorization("../../../etc/cron.d/x") };
  expect((await order()).message).toContain("not base64url");
  expect(published).toEqual([]);
});

test("excess authorizations, URLs without TLS, oversized responses and redirects are rejected", async () => {
  const made = responses["/order"] as StubResponse;
  const ordered = (more: object) => ({
    "/order": { ...made, body: { ...Object(made.body), ...more } },
  });
  const cases: readonly (readonly [Record<string, StubResponse>, string])[] = [
    [ordered({ authorizations: Array(50).fill(`${url}/proof`) }), "that were not ordered"],
    [ordered({ authorizations: ["http://127.0.0.1:1/latest/meta-data"] }), "URL without TLS"],
    [{ "/proof": { body: "x".repeat(2_000_000) } }, "response larger than"],
    [{ "/dir": { status: 302, body: {}, fields: { location: `${url}/proof` } } }, "newAccount"],
  ];
  const before = responses;
  for (const [changed, reason] of cases) {
    responses = { ...before, ...changed };
    expect((await order()).message).toContain(reason);
  }
});

test("an unreachable ACME server is named in the error", async () => {
  const nowhere = { directory: "https://127.0.0.1:1/dir" };
  expect(await termsOf(nowhere).catch(String)).toContain("127.0.0.1:1");
});

test("the ACME server's Retry-After is honoured, up to one week", async () => {
  const { message, retryAfterMs } = await (async () => {
    const fields = { "retry-after": "99999999999999" };
    responses["/order"] = { status: 429, body: { detail: "too many orders" }, fields };
    return order();
  })();
  expect([message, retryAfterMs]).toEqual(["too many orders", 7 * 86_400_000]);
});
