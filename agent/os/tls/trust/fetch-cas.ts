// Gives Deno's fetch() Bun's option `tls.ca`. Without it, Deno trusts only its built-in CAs, and
// rejects a company's CA that is installed on the host.
import { isBun } from "#agent/os/sys/runtime.ts";

interface DenoHttp {
  createHttpClient(options: { readonly caCerts: readonly string[] }): { close(): void };
}

/** Call it once. Under Deno, the built-in CAs stay trusted too. */
export function enableFetchCas(): void {
  if (isBun) return;
  const deno = (globalThis as unknown as { Deno: DenoHttp }).Deno;
  const { fetch } = globalThis;
  globalThis.fetch = (async (url: URL, init?: RequestInit & { tls?: { ca?: string } }) => {
    if (init?.tls?.ca === undefined) return fetch(url, init);
    const client = deno.createHttpClient({ caCerts: [init.tls.ca] });
    return fetch(url, { ...init, client } as RequestInit).finally(() => client.close());
  }) as typeof fetch;
}
