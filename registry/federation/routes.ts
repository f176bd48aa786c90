// The route by which a partner's server reads its exports, and the routes of `meshctl cluster partner`.

import { X509Certificate } from "node:crypto";
import { Hono } from "hono";
import type { FederationResponse } from "#agent/api/operator/federation.ts";
import { serverIdentity } from "#agent/api/schema/spiffe.ts";
import { EXPORTS_PATH } from "#agent/api/security/federation.ts";
import { verifyPartner } from "#agent/io/partner-chain.ts";
import { sha256OfAnchor } from "#agent/io/trust-anchor.ts";
import { uriIn } from "#agent/pki/pem.ts";
import type { ServerCore } from "#registry/core/core.ts";
import { refuse } from "#registry/http/errors.ts";
import type { Bindings, Peer } from "#registry/http/peer.ts";
import { reply } from "#registry/http/reply.ts";
import type { OperatorEnv } from "#registry/http/require-operator.ts";
import type { StoredPartner } from "#registry/model/partners.ts";
import type { Federation } from "./federation.ts";

type Deps = ServerCore & { readonly federation: Federation };

export const partnerRoutes = (deps: Deps) =>
  new Hono<{ Bindings: Bindings }>().get(EXPORTS_PATH, (c) => {
    const [partner, other] = partnersOf(c.env.peer, deps);
    if (partner === undefined)
      return refuse(c, 403, "not_a_partner", "the client is no config server of a partner");
    if (other !== undefined)
      return refuse(c, 409, "not_a_partner", "the roots of several partners accept the client");
    return c.json(deps.federation.exportsFor(partner));
  });

/** The listener has only the mesh's own roots, so it reports a partner's certificate as refused. */
function partnersOf(peer: Peer, { federation, issuer, clock }: Deps): StoredPartner[] {
  const chain = peer.is === "refused" ? (peer.chain ?? []) : [];
  if (chain[0] === undefined) return [];
  const claimed = uriIn(new X509Certificate(chain[0]).subjectAltName ?? "");
  return federation.partners.filter(({ name, trustDomain, spec, status: { roots } }) => {
    if (spec.servers === undefined || claimed !== serverIdentity(trustDomain)) return false;
    const partner = { name, trustDomain, roots };
    return verifyPartner(partner, { claimed, chain }, issuer.trustBundle, clock.wallMs()).ok;
  });
}

export const federationRoutes = (deps: Deps) =>
  new Hono<OperatorEnv>()
    .get("/v1/federation", (c) => reply(c, responseOf(deps)))
    .post("/v1/federation/refresh", async (c) => {
      await deps.federation.refresh();
      return reply(c, responseOf(deps));
    });

const responseOf = ({ federation, issuer, roots, servers }: Deps): FederationResponse => ({
  trustDomain: issuer.trustDomain,
  caSha256: sha256OfAnchor(roots.record.rootPem) ?? "",
  servers: servers(),
  partners: federation.views,
});
