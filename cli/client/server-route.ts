// Chooses between a direct connection to a config server and HTTPS_PROXY. An operator's shell often
// sets that variable for the internet alone, and most proxies deny port 15010. So the proxy is the
// second choice. The server's CA is pinned, which makes both routes equally safe.
import type { Socket } from "node:net";
import { codeOf, messageOf } from "#agent/base/errors.ts";
import { dialProxy, dialTcp } from "#agent/io/external/forward-proxy.ts";
import { destinationOf, proxyFor } from "#agent/io/external/proxy-environment.ts";

/** The head start of the direct connection, which a firewall may drop in silence. */
const PROXY_DELAY_MS = 500;

/**
 * Resolves with the first connection that opens, or with undefined if HTTPS_PROXY is not set. Rejects
 * with the reasons of both routes.
 */
export async function dialDirectOrProxy(url: URL, timeoutMs: number): Promise<Socket | undefined> {
  if (!process.env["HTTPS_PROXY"] && !process.env["https_proxy"]) return undefined;
  const destination = destinationOf(url);
  const ended = new AbortController();
  const delay = Promise.withResolvers<void>();
  const timers = [
    setTimeout(delay.resolve, PROXY_DELAY_MS),
    setTimeout(() => ended.abort(new Error(`no connection within ${timeoutMs} ms`)), timeoutMs),
  ];
  const direct = dialTcp(destination, ended.signal);
  direct.catch(() => delay.resolve());
  const proxied = delay.promise.then(() => {
    const proxy = proxyFor(destination);
    return proxy === undefined ? direct : dialProxy(proxy, destination, ended.signal);
  });
  try {
    return await Promise.any([direct, proxied]);
  } catch (failure) {
    const causes = [...new Set((failure as AggregateError).errors)];
    throw new Error(causes.map((cause) => messageOf(cause) || codeOf(cause)).join("; "));
  } finally {
    for (const timer of timers) clearTimeout(timer);
    ended.abort();
  }
}
