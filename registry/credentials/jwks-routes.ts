// Fetches JWT issuers' keys (JWKS) for hosts that cannot reach the issuer. Only URLs from a
// RequestAuthentication are fetched, so a host cannot make the server request anything else (SSRF).

import { Hono } from "hono";
import * as z from "zod";
import { readRequestAuthentication } from "#agent/api/resource.ts";
import type { PublicKey } from "#agent/api/security/jwks.ts";
import type { Result } from "#agent/base/result.ts";
import { fetchKeys } from "#agent/pki/fetch-keys.ts";
import { keyUrlsOf } from "#agent/policy/compile/workloads/request-authentication.ts";
import type { ServerCore } from "#registry/core/core.ts";
import { refuse } from "#registry/http/errors.ts";
import { onlyHosts } from "#registry/http/only-hosts.ts";
import type { Bindings } from "#registry/http/peer.ts";
import { jsonBody } from "#registry/http/validation.ts";
import { documentsInUse } from "#registry/store/store.ts";

type Fetched = Promise<Result<readonly PublicKey[], string>>;

/** Shorter than the hosts' own timeout. */
const TIMEOUT_MS = 8_000;
/** Requests within this time share one fetch. A longer time would delay new keys by as much. */
const CACHE_MS = 2_000;

const keysBody = z.object({ url: z.string().max(2_400) });

export function issuerKeyRoutes({ store, issuer, clock }: ServerCore) {
  const fetched = new Map<string, { readonly keys: Fetched; readonly atMs: number }>();
  const keysOf = (url: string): Fetched => {
    const nowMs = clock.nowMs();
    for (const [one, { atMs }] of fetched) if (atMs + CACHE_MS < nowMs) fetched.delete(one);
    const known = fetched.get(url);
    if (known !== undefined) return known.keys;
    const keys = fetchKeys(url, { timeoutMs: TIMEOUT_MS, endpointsOf: () => [] });
    fetched.set(url, { keys, atMs: nowMs });
    return keys;
  };
  return new Hono<{ Bindings: Bindings }>().post(
    "/v1/issuer-keys",
    onlyHosts(issuer, store),
    jsonBody(keysBody),
    async (c) => {
      const { url } = c.req.valid("json");
      const isNamed = documentsInUse(await store.state()).some(
        (document) =>
          document.kind === "RequestAuthentication" &&
          keyUrlsOf(readRequestAuthentication(document)).includes(url),
      );
      if (!isNamed)
        return refuse(c, 404, "unknown_issuer", "no RequestAuthentication uses that URL");
      const keys = await keysOf(url);
      if (!keys.ok) return refuse(c, 502, "issuer_unavailable", keys.error);
      return c.json({ keys: keys.value });
    },
  );
}
