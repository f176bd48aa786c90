// Middleware that requires the client certificate of a member host, and provides `c.var.host`.
import { createMiddleware } from "hono/factory";
import type { Issuer } from "#registry/ca/issuer.ts";
import type { HostRecord, Store } from "#registry/store/store.ts";
import { refuse } from "./errors.ts";
import { hostOf } from "./host-of.ts";
import type { Bindings } from "./peer.ts";

export type HostEnv = {
  Bindings: Bindings;
  Variables: { host: HostRecord; admitAgain: () => Promise<unknown> };
};

/** jsonBody() repeats the check, because a host could delay its body until its grant has ended. */
export const onlyHosts = (issuer: Pick<Issuer, "trustDomain">, store: Store) =>
  createMiddleware<HostEnv>(async (c, next) => {
    const admit = async () => {
      const host = await hostOf(c.env.peer, issuer.trustDomain, store);
      if (!host.ok) return refuse(c, 401, "not_a_host", host.error);
      c.set("host", host.value);
      return undefined;
    };
    c.set("admitAgain", admit);
    return (await admit()) ?? next();
  });
