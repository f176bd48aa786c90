// Routes for identities beyond the mesh: JWT-SVIDs for hosts, OpenID Connect Discovery 1.0, and the
// bundle endpoint of https://github.com/spiffe/spiffe/blob/main/standards/SPIFFE_Federation.md.

import { X509Certificate } from "node:crypto";
import { type Context, Hono } from "hono";
import * as z from "zod";
import type { MeshConfigSpec } from "#agent/api/ironmesh/mesh-config.ts";
import { type JwtSvidRequest, svidBody } from "#agent/api/messages/host-requests.ts";
import { hostIdentity } from "#agent/api/schema/spiffe.ts";
import {
  JWT_SVID_ALGORITHM,
  type JwtKeysResponse,
  type JwtRotationRequest,
  type JwtSvidResponse,
  REFRESH_SECONDS,
  SPIFFE_PATHS,
} from "#agent/api/security/svid.ts";
import { isGranted } from "#registry/ca/issuer.ts";
import type { ServerCore } from "#registry/core/core.ts";
import { refuse, tooSoon } from "#registry/http/errors.ts";
import { type HostEnv, onlyHosts } from "#registry/http/only-hosts.ts";
import type { Bindings } from "#registry/http/peer.ts";
import { reply } from "#registry/http/reply.ts";
import type { OperatorEnv } from "#registry/http/require-operator.ts";
import { jsonBody } from "#registry/http/validation.ts";
import type { Store } from "#registry/store/store.ts";
import type { JwtAuthority } from "./jwt-authority.ts";

export interface SpiffeRoutesDeps extends ServerCore {
  readonly jwtAuthority: JwtAuthority;
}

const CACHED = { "cache-control": `public, max-age=${REFRESH_SECONDS}` };

const rotationBody: z.ZodType<JwtRotationRequest> = z.strictObject({
  afterMs: z
    .int()
    .min(0)
    .max(720 * 3_600_000, "must be at most 720h"),
  isCompromised: z.boolean(),
});

/** The public routes, and those for hosts. */
export function spiffeRoutes(deps: SpiffeRoutesDeps) {
  const { store, issuer, jwtAuthority } = deps;
  const member = onlyHosts(issuer, store);
  return new Hono<{ Bindings: Bindings }>()
    .get(SPIFFE_PATHS.discovery, async (c) => {
      const url = await jwtIssuerIn(store);
      if (url !== undefined) return c.json(discoveryDocument(url), 200, CACHED);
      const hint = "set `jwtIssuer` in the MeshConfig";
      return refuse(c, 404, "no_jwt_issuer", "the mesh has no issuer URL", { hint });
    })
    .get(SPIFFE_PATHS.keys, async (c) =>
      c.json({ keys: await jwtAuthority.publicKeys("sig") }, 200, CACHED),
    )
    .get(SPIFFE_PATHS.bundle, async (c) => {
      const keys = [
        ...issuer.trustBundle.map(jwkOfRoot),
        ...(await jwtAuthority.publicKeys("jwt-svid")),
      ];
      return c.json({ keys, spiffe_refresh_hint: REFRESH_SECONDS }, 200, CACHED);
    })
    .post("/v1/spiffe/keys", member, async (c) =>
      reply<JwtKeysResponse>(c, { keys: await jwtAuthority.publicKeys("jwt-svid") }),
    )
    .post("/v1/spiffe/jwt-svids", member, jsonBody(svidBody), (c) =>
      issue(c, c.req.valid("json"), deps),
    );
}

export const spiffeOperatorRoutes = ({ jwtAuthority }: SpiffeRoutesDeps) =>
  new Hono<OperatorEnv>().post("/v1/spiffe/rotate", jsonBody(rotationBody), async (c) =>
    reply(c, await jwtAuthority.rotate(c.get("operator"), c.req.valid("json"))),
  );

async function issue(
  c: Context<HostEnv>,
  request: JwtSvidRequest,
  { store, hub, issuer: { trustDomain }, limits, jwtAuthority }: SpiffeRoutesDeps,
) {
  const { remoteAddress } = c.env;
  const { name } = c.var.host;
  const { identity } = request;
  if (hub.cloneDetector.isCopy({ host: name, remoteAddress }))
    return refuse(c, 403, "host_is_clone", "another machine is connected as this host");
  if (identity === hostIdentity(trustDomain, name) || !isGranted(identity, c.var.host, trustDomain))
    return refuse(c, 403, "identity_not_granted", "the host is not granted this identity");
  const waitMs = limits.jwtSvid(name, remoteAddress);
  if (waitMs > 0) return tooSoon(c, waitMs, `${name} requested too many JWT-SVIDs`);
  const token = await jwtAuthority.sign(request, await jwtIssuerIn(store));
  return reply<JwtSvidResponse>(c, {
    token,
    keys: await jwtAuthority.publicKeys("jwt-svid"),
  });
}

async function jwtIssuerIn(store: Store): Promise<string | undefined> {
  const { resources } = await store.state();
  const config = resources.find(({ document }) => document.kind === "MeshConfig")?.document;
  return (config?.spec as MeshConfigSpec | undefined)?.jwtIssuer;
}

/** Has the same fields as the document of Kubernetes' service account issuer. */
const discoveryDocument = (issuer: string) => ({
  issuer,
  jwks_uri: issuer + SPIFFE_PATHS.keys,
  response_types_supported: ["id_token"],
  subject_types_supported: ["public"],
  id_token_signing_alg_values_supported: [JWT_SVID_ALGORITHM],
});

function jwkOfRoot(pem: string) {
  const { publicKey, raw } = new X509Certificate(pem);
  return {
    ...publicKey.export({ format: "jwk" }),
    use: "x509-svid",
    x5c: [raw.toString("base64")],
  };
}
