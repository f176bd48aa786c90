// Tests fetching the JWKS of a real issuer, and of issuers that misbehave.
import { afterEach, describe, expect, test } from "bun:test";
import { createServer, type RequestListener, type Server } from "node:http";
import type { AddressInfo } from "node:net";
import { issuerKey, type OidcIssuer, startIssuer } from "#test/support/security/oidc-issuer.ts";
import { fetchKeys, type KeyServerAddress } from "./fetch-keys.ts";
import { verifyToken } from "./token-signature.ts";

let issuer: OidcIssuer | undefined;
let server: Server | undefined;
afterEach(async () => {
  await issuer?.stop();
  server?.closeAllConnections();
  server?.close();
  [issuer, server] = [undefined, undefined];
});

const fetchFrom = (url: string, addresses: readonly KeyServerAddress[] = [], timeoutMs = 5_000) =>
  fetchKeys(url, { timeoutMs, endpointsOf: () => addresses });

test("an issuer's discovery document leads to the keys that verify its tokens", async () => {
  issuer = await startIssuer([await issuerKey("first"), await issuerKey("second")]);
  const found = await fetchFrom(`${issuer.url}/.well-known/openid-configuration`);
  const keys = found.ok ? found.value : [];
  expect(keys.map(({ kid }) => kid)).toEqual(["first", "second"]);
  const token = await issuer.token("web");
  const verified = await Promise.all(keys.map((key) => verifyToken(token, "RS256", key)));
  expect(verified.filter(Boolean)).toEqual([true]);
  expect(await fetchFrom(`${issuer.url}/jwks`)).toEqual(found);
});

describe("fetching keys", () => {
  async function serve(listener: RequestListener): Promise<string> {
    server = createServer(listener);
    await new Promise<void>((resolve) => server?.listen(0, "127.0.0.1", resolve));
    return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  }
  const KEYS = JSON.stringify({ keys: [{ kty: "RSA", kid: "a", n: "AQAB", e: "AQAB" }] });
  const reason = async (listener: RequestListener, timeoutMs?: number): Promise<string> => {
    const found = await fetchFrom(await serve(listener), [], timeoutMs);
    return found.ok ? "" : found.error;
  };

  test("passes a firewall that denies requests without a User-Agent", async () => {
    const firewall: RequestListener = ({ headers, url }, response) => {
      if (headers["user-agent"] !== "ironmesh") response.writeHead(403).end();
      else if (url === "/keys") response.end(KEYS);
      else response.end(JSON.stringify({ jwks_uri: `http://${headers.host}/keys` }));
    };
    expect(await reason(firewall)).toBe("");
  });

  test("treats a key's null members as absent", async () => {
    const key = { kty: "RSA", n: "AQAB", e: "AQAB" };
    const text = JSON.stringify({ keys: [{ ...key, kid: null, alg: null, use: null, crv: null }] });
    const found = await fetchFrom(await serve((_, to) => void to.end(text)));
    expect(found).toEqual({ ok: true, value: [key] });
  });

  test("reports timeouts, error statuses, invalid or oversized bodies, secret keys and redirect loops", async () => {
    expect(await reason(() => {}, 100)).toContain("no response within 100 ms");
    expect(await reason((_, to) => void to.writeHead(503).end())).toContain("status 503");
    expect(await reason((_, to) => void to.end("<html>"))).not.toBe("");
    expect(await reason((_, to) => void to.end("{}"))).toContain("neither a key set nor");
    expect(await reason((_, to) => void to.end('{"jwks_uri":"file:///etc/passwd"}'))).toContain(
      "neither a key set nor",
    );
    expect(await reason((_, to) => void to.end('{"keys":[{"kty":"oct","k":"YQ"}]}'))).toContain(
      "no key that verifies",
    );
    expect(await reason((_, to) => void to.end("x".repeat(300_000)))).toContain("bytes");
    expect(await reason((_, to) => void to.writeHead(302, { location: "/" }).end())).toContain(
      "too many redirects",
    );
  });

  test("dials a mesh service at its endpoints, with the service's name as Host", async () => {
    const url = new URL(
      await serve(({ headers }, to) => void to.end(headers.host === "keys.shop" ? KEYS : "")),
    );
    const live = { address: url.hostname, port: Number(url.port) };
    const gone = { address: "127.0.0.1", port: 1 };
    const found = await fetchFrom("http://keys.shop/jwks", [gone, live]);
    expect(found.ok && found.value.map(({ kid }) => kid)).toEqual(["a"]);
  });
});
