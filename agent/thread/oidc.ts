// Connects a data thread's OpenID Connect filter to the main thread.

import { err } from "#agent/base/result.ts";
import { PendingQueries } from "#agent/contracts/mesh/pending-queries.ts";
import type { FromThread } from "#agent/control/supervisor/thread-messages.ts";
import { cookieCipher } from "#agent/pki/oidc/cookie-cipher.ts";
import type { OidcResult } from "#agent/policy/oidc/session.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import { installOidc } from "#agent/proxy/filters/oidc/filter.ts";

export function startOidc(proxy: ProxyContext, send: (message: FromThread) => void) {
  const pending = new PendingQueries(proxy.deps.wheel, (query) =>
    send({ type: "oidc_query", query }),
  );
  const filter = installOidc(proxy, cookieCipher, async (query, limits) => {
    const reply = await pending.query(query.is, query, limits);
    return reply.ok ? (reply.value.result as OidcResult) : err("unavailable");
  });
  return { pending, ...filter };
}
