// Tests which parts of a secret the server sends to a host.
import { expect, test } from "bun:test";
import type { NeededSecret } from "#registry/model/gateway-secrets.ts";
import { CredentialOffer } from "./credential-offer.ts";

const needed = (name: string, part: NeededSecret["part"]): NeededSecret => ({
  secret: { name: `credential/${name}`, sealed: name },
  part,
});
const STORED: Readonly<Record<string, object>> = {
  shop: { pair: "key and chain", authorities: "roots" },
  plain: { pair: "key and chain" },
  login: { clientSecret: "client", cookieSecret: "cookie" },
};
const open = ({ sealed }: { readonly sealed: string }) => JSON.stringify(STORED[sealed]);
const given = (offer: CredentialOffer, ...secrets: readonly NeededSecret[]) =>
  offer.due(secrets, open).flatMap((one) => (one.type === "credentials" ? one.credentials : []));

test("a host that needs only CA certificates gets no private key", () => {
  const offer = new CredentialOffer();
  expect(given(offer, needed("shop", "authorities"), needed("plain", "authorities"))).toEqual([
    { name: "shop", pair: undefined, authorities: "roots" },
  ]);
  expect(given(offer, needed("shop", "all"))).toEqual([
    { name: "shop", pair: "key and chain", authorities: "roots" },
  ]);
});

test("a secret that the host already has is not sent again", () => {
  const offer = new CredentialOffer();
  expect(given(offer, needed("shop", "all"))).toHaveLength(1);
  expect(offer.due([needed("shop", "all")], open)).toEqual([]);
});

test("only an OIDCAuthentication gives a host a client secret, and each has its own cookie key", () => {
  const offer = new CredentialOffer();
  expect(given(offer, needed("login", "all"))).toEqual([]);
  const needs = ["a/wiki", "b/wiki"].map((oidcPolicy) => ({
    ...needed("login", "authorities"),
    oidcPolicy,
  }));
  const { cookieKeys, ...others } = JSON.parse(given(offer, ...needs)[0]?.oidc ?? "");
  expect(others).toEqual({ clientSecret: "client" });
  expect(new Set([...Object.values(cookieKeys), "cookie"]).size).toBe(3);
});
